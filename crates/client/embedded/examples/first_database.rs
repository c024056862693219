//! The program of `docs/programs/embedding.md`. A test keeps the two in sync.
//!
//! It keeps its database in `bank`, below the current directory.

use embedded::{Db, block_on};

fn main() -> embedded::Result<()> {
    let db = Db::open("bank")?;

    block_on(db.transact(async |txn| {
        txn.put("alice", "90").await?;
        txn.put("bob", "110").await
    }))?;

    assert_eq!(block_on(db.get("alice"))?, Some(b"90".to_vec()));
    Ok(())
}
