//! The Java client under `enforce`. The program is `java/Roles.java`.

use std::path::Path;
use std::process::Command;

use test_case::test_case;

use super::site::Site;
use crate::operations::site::output_of;

#[test_case("raw", "app write --raw --prefix a/")]
#[test_case("txn", "app write --prefix a/")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn java_client_works_within_its_grant_and_retries_no_rejection(api: &str, grant: &str) {
    let Some(class_path) = test_tools::skip::program("JAVA_CLIENT") else {
        return;
    };
    let site = Site::enforcing(1, &[grant]).await;

    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("java/Roles.java");
    let mut java = Command::new("java");
    java.arg("--class-path").arg(class_path).arg(source);
    java.args([&site.pd_endpoints()[0], api]);
    java.args(site.files("app"));

    print!("{}", output_of(&mut java));
}
