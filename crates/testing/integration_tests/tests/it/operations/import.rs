//! `tikv-ctl import` and `export`, and the durability of ingested SSTs.

use test_case::test_case;

use super::backup::{
    Pairs, V1_TTL, cluster, directory, keyspace_flag, move_leader, pairs, raw_client, read,
    read_raw, split,
};
use crate::change_feed::API_V2;

fn csv(pairs: &Pairs) -> String {
    let lines = pairs.iter().rev().map(|(k, v)| format!("{k},{v}\n"));
    lines.collect()
}

#[test]
fn imported_pairs_are_on_every_replica_after_all_servers_are_killed() {
    let (mut site, (_dir, dir), expected) = (cluster(3, ""), directory(), pairs(2000, 1));
    split(&site, "key1000");
    std::fs::write(format!("{dir}/a.csv"), csv(&expected)).unwrap();
    let output = site.run(&format!("import {dir}/a.csv"));
    assert!(output.contains("the checksum matches"), "{output}");
    assert!(output.contains("separator ',', no header"), "{output}");
    (0..3).for_each(|it| site.kill(it));
    (0..3).for_each(|it| site.restart(it));
    (0..3).for_each(|it| site.until_serving(it));
    for number in 0..3 {
        site.until_healthy();
        for key in ["key0000", "key1000"] {
            move_leader(&site, key, number);
        }
        assert_eq!(read(&site), expected);
    }
    for machine in &site.machines {
        let format = std::fs::read_to_string(machine.dir.join("FORMAT")).unwrap();
        assert!(format.starts_with("format = 3\n"), "{format}");
        site.until("the staged files are deleted", || {
            let mut files = std::fs::read_dir(machine.dir.join("import")).unwrap();
            !files.any(|it| it.unwrap().path().is_file())
        });
    }
}

#[test_case(""; "v1")]
#[test_case(V1_TTL; "v1 with ttl")]
#[test_case(API_V2; "v2")]
fn raw_pairs_are_imported_and_exported(config: &str) {
    let (site, (_dir, dir), expected) = (cluster(1, config), directory(), pairs(100, 2));
    let keyspace = keyspace_flag(config);
    std::fs::write(format!("{dir}/a.csv"), csv(&expected)).unwrap();
    site.run(&format!("{keyspace}import {dir}/a.csv --raw"));
    assert_eq!(read_raw(&site, config), expected);

    site.run(&format!("{keyspace}export {dir}/b.jsonl --raw"));
    let client = raw_client(&site, config);
    let put = client.put("key0001".to_owned(), "new");
    site.runtime.block_on(put).unwrap();
    assert_eq!(read_raw(&site, config)["key0001"], "new");
    site.run(&format!("{keyspace}import {dir}/b.jsonl --raw --overwrite"));
    assert_eq!(read_raw(&site, config), expected);

    // The store has cached timestamps for the last put, which are older than that of the import.
    let put = client.put("key0002".to_owned(), "after the import");
    site.runtime.block_on(put).unwrap();
    assert_eq!(read_raw(&site, config)["key0002"], "after the import");
}

#[test_case(""; "v1")]
#[test_case(API_V2; "v2")]
fn ascending_file_is_imported_across_regions_and_a_late_unsorted_row_is_not_lost(config: &str) {
    let site = cluster(1, config);
    let (_dir, dir) = directory();
    let keyspace = match config {
        API_V2 => "--keyspace DEFAULT ",
        _ => {
            split(&site, "key1000");
            ""
        }
    };

    let import = |lines: &[String]| {
        let file = format!("{dir}/a.csv");
        std::fs::write(&file, format!("\u{feff}key,value\n{}", lines.concat())).unwrap();

        site.prints(
            &format!("{keyspace}import {file} --overwrite"),
            "the checksum matches",
        );
        site.run(&format!("{keyspace}export - --format csv"))
    };
    let lines_of = |pairs: &Pairs| -> Vec<String> {
        let line = |(key, value)| format!("{key},v{value}\n");
        pairs.iter().map(line).collect()
    };
    let has = |exported: &str, line: &String| exported.contains(&line.replace('\n', ",\n"));

    let ascending = lines_of(&pairs(2000, 1));
    let exported = import(&ascending);
    assert!(ascending.iter().all(|line| has(&exported, line)));

    let mut unsorted = lines_of(&pairs(2000, 2));
    unsorted.swap(1998, 1999);
    let exported = import(&unsorted);
    assert!(unsorted.iter().all(|line| has(&exported, line)));
}

#[test]
fn a_bad_line_or_existing_data_changes_nothing() {
    let (site, (_dir, dir)) = (cluster(1, ""), directory());
    let (file, import) = (format!("{dir}/a.csv"), format!("import {dir}/a.csv"));
    std::fs::write(&file, "a,1\n\nb,2,3\n").unwrap();
    site.fails(&import, "line 3");
    assert_eq!(read(&site), Pairs::new());

    site.run("txn put b mine");
    std::fs::write(&file, "a,1\nc,2\n").unwrap();
    site.fails(&import, "is not empty");
    site.fails(&format!("export {file}"), "exists");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "a,1\nc,2\n");
    assert_eq!(Vec::from_iter(read(&site).values()), ["mine"]);
}
