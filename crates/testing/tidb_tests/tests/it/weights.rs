//! The weight tables of `sql_types` against `WEIGHT_STRING`.

use std::fmt::Write as _;

use crate::cluster::Cluster;
use test_tools::mysql::Connection;

/// Returns the weights of some characters in hexadecimal. No padding removes any, because a letter
/// follows each character.
fn weights_of(sql: &mut Connection, collation: &str, characters: &[char]) -> Vec<String> {
    let text = format!("_utf8mb4 x'{}'", hex::encode(String::from_iter(characters)));
    let charset = collation.split('_').next().unwrap();
    let one =
        format!("convert(concat(substr({text}, n, 1), 'a') using {charset}) collate {collation}");
    let rows = sql.run(&format!(
        "select hex(weight_string({one})) from numbers where n <= {} order by n",
        characters.len()
    ));
    // Position 0 is the empty string.
    rows[1..]
        .iter()
        .map(|it| it[0].strip_suffix(&rows[0][0]).unwrap().to_owned())
        .collect()
}

/// Joins weights of one length that stay equal or grow by one.
fn runs(weights: &[(char, String)]) -> String {
    let (mut text, mut rest) = (String::new(), weights);
    while let Some((first, weight)) = rest.first() {
        let number = |it: &str| u128::from_str_radix(it, 16).unwrap_or(0);
        let length = |step: u128| {
            let expected = |it: char| number(weight) + step * (u128::from(it) - u128::from(*first));
            rest.iter()
                .take_while(|(it, own)| own.len() == weight.len() && number(own) == expected(*it))
                .count()
        };
        let step = u128::from(length(1) > length(0));
        writeln!(
            text,
            "{}",
            format!("{:X} {step} {weight}", u32::from(*first)).trim_end()
        )
        .unwrap();
        rest = &rest[length(step)..];
    }
    text
}

#[test]
fn every_code_point_has_tidbs_weight() {
    let Some(mut cluster) = Cluster::start() else {
        return;
    };
    // TiDB fails for this one under `utf8mb4_0900_ai_ci`.
    let all = Vec::from_iter(('\0'..=char::MAX).filter(|it| *it != '\u{2cea1}'));
    let mut sql = cluster.connect();
    sql.run("create temporary table numbers (n int primary key)");
    sql.run(&format!(
        "insert into numbers values {}",
        Vec::from_iter((0..=256).map(|it| format!("({it})"))).join(",")
    ));
    for collation in [
        "utf8mb4_general_ci",
        "utf8mb4_unicode_ci",
        "utf8mb4_0900_ai_ci",
        "gbk_bin",
        "gbk_chinese_ci",
    ] {
        let weights = all
            .chunks(256)
            .flat_map(|it| weights_of(&mut sql, collation, it));
        let text = runs(&Vec::from_iter(all.iter().copied().zip(weights)));
        let path = format!(
            "../../sql/sql_types/weights/{}.txt",
            collation.trim_start_matches("utf8mb4_")
        );
        if std::env::var_os("BLESS").is_some() {
            std::fs::write(&path, &text).unwrap();
        }
        assert!(
            std::fs::read_to_string(&path).unwrap() == text,
            "BLESS=1 rewrites {path}"
        );
    }
}
