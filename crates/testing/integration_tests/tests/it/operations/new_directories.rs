//! A power loss takes a new directory away with all its files, unless its parent was synced.

use super::preload::{Library, PRINT_SYNCS};
use super::site::Site;

#[test]
fn parents_of_the_data_directory_and_of_a_received_snapshot_are_synced() {
    let [founder, joiner] = [0, 1];
    let mut site = Site::new(0, 2);
    site.start_serving(founder, "");
    site.write("1");

    let library = Library::compile(PRINT_SYNCS);
    site.machines[joiner].environment = vec![library.variable()];
    site.start_serving(joiner, &format!("--join {}", site.machines[founder].pd));

    let data_dir = site.machines[joiner].dir.canonicalize().unwrap();
    for created in [data_dir.join("moving/received"), data_dir] {
        let parent = created.parent().unwrap();

        site.until_logged(joiner, &format!("fsync <{}>", parent.display()));
    }
}
