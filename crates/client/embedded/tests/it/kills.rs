//! A bank whose process is killed again and again keeps its total and its acknowledged transfers,
//! and its directory stays bounded.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use embedded::{Db, Pair, Scan, TryStreamExt as _, block_on};
use futures::future::join_all;
use runtime::Rng;

use crate::directory::contents_of;

const TEST_NAME: &str = "kills::bank_survives_kills";
/// With this variable, the test's program is the bank on that directory.
const DIRECTORY_VARIABLE: &str = "EMBEDDED_TEST_BANK";
const SIGKILL: i32 = 9;

const ACCOUNTS: u64 = 16;
const TELLERS: usize = 4;
/// Random bytes after each balance. With them, a run overwrites about 4 MiB.
const PADDING_BYTES: usize = 64 << 10;
/// The data has 1 MiB.
const DIRECTORY_BYTES_MAX: usize = 16 << 20;

#[test]
fn bank_survives_kills() {
    if let Some(path) = std::env::var_os(DIRECTORY_VARIABLE) {
        return run_bank(path.as_ref());
    }

    let directory = tempfile::tempdir().unwrap();
    let rng = Rng::from_seed(1);
    let mut transfers = [0; TELLERS];

    for kill in 0..test_tools::tier::sample(12, 120) {
        // The bank reports once before it opens the directory. Some kills hit that open.
        let reports = if kill % 6 == 0 { 1 } else { 2 + rng.below(60) };
        run_until_killed(directory.path(), reports, &mut transfers);

        // After the other kills, the next bank recovers the directory itself.
        if kill % 3 == 1 {
            check_bank(directory.path(), &transfers);
        }
    }

    check_bank(directory.path(), &transfers);
    assert!(transfers.iter().sum::<i64>() > 100, "{transfers:?}");
}

/// Kills a bank after a number of reports, and notes each teller's acknowledged transfers.
fn run_until_killed(path: &Path, reports: u64, transfers: &mut [i64; TELLERS]) {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", TEST_NAME, "--nocapture"]);
    command.env(DIRECTORY_VARIABLE, path);
    command.stdout(Stdio::null()).stderr(Stdio::piped());

    let mut bank = command.spawn().unwrap();
    let lines = BufReader::new(bank.stderr.take().unwrap()).lines();

    for (number, line) in (1..).zip(lines) {
        if number == reports {
            bank.kill().unwrap();
        }

        let line = line.unwrap();
        match Vec::from_iter(line.split(' ')).as_slice() {
            ["opening"] => {}
            ["committed", teller, count] => {
                let known = &mut transfers[teller.parse::<usize>().unwrap()];
                let count = count.parse().unwrap();

                assert!(count > *known, "transfer {known} is lost: {line}");
                *known = count;
            }
            _ => panic!("the bank has failed: {line}"),
        }
    }

    assert_eq!(bank.wait().unwrap().signal(), Some(SIGKILL));
}

fn check_bank(path: &Path, transfers: &[i64; TELLERS]) {
    block_on(async {
        let snapshot = Db::open(path).unwrap().snapshot().await.unwrap();

        let accounts = snapshot.scan(Scan::prefix("account/"));
        let accounts: Vec<Pair> = accounts.try_collect().await.unwrap();
        let balances = accounts.into_iter().map(|(_, value)| decode(Some(value)));
        assert_eq!(balances.sum::<i64>(), 0);

        for (teller, acknowledged) in transfers.iter().enumerate() {
            let stored = decode(snapshot.get(format!("teller/{teller}")).await.unwrap());
            assert!(stored >= *acknowledged, "{stored} of {acknowledged}");
        }
    });

    let bytes: usize = contents_of(path).values().map(Vec::len).sum();
    assert!(bytes < DIRECTORY_BYTES_MAX, "{bytes} bytes");
}

/// Runs until it is killed, or until a report fails because the test has ended.
fn run_bank(path: &Path) {
    // One write for each line, which a kill cannot cut.
    let report = |line: &str| std::io::stderr().write_all(line.as_bytes()).unwrap();

    report("opening\n");
    let db = Db::open(path).unwrap();

    block_on(join_all((0..TELLERS).map(async |teller| {
        loop {
            let count = transfer(&db, teller).await.unwrap();
            report(&format!("committed {teller} {count}\n"));
        }
    })));
}

/// Returns the number of the teller's transfers, with this one.
async fn transfer(db: &Db, teller: usize) -> embedded::Result<i64> {
    let counter = format!("teller/{teller}");

    let transfer = db.transact(async |txn| {
        let rng = Rng::from_seed(txn.start_timestamp().into_inner());
        let amount = 1 + rng.below(1000) as i64;

        for change in [-amount, amount] {
            let account = format!("account/{}", rng.below(ACCOUNTS));
            let balance = decode(txn.get(&account).await?) + change;

            let mut padding = vec![0; PADDING_BYTES];
            rng.fill(&mut padding);
            let value = [balance.to_be_bytes().as_slice(), &padding].concat();
            txn.put(account, value).await?;
        }

        let count = decode(txn.get(&counter).await?) + 1;
        txn.put(&counter, count.to_be_bytes()).await?;
        Ok(count)
    });
    transfer.await
}

fn decode(value: Option<Vec<u8>>) -> i64 {
    value.map_or(0, |bytes| i64::from_be_bytes(*bytes.first_chunk().unwrap()))
}
