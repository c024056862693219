//! The checksum of key ranges: the XOR of the CRC-64/XZ of each key with its value.

use sql_types::{Context, Error, Result};
use tipb::{ChecksumRequest, ChecksumResponse, ChecksumRewriteRule};

use crate::batch::Pairs;
use crate::job::{Progress, Task, encode};

pub(crate) struct Checksum {
    /// After a restore, keys count with the prefix that they had in the backup.
    rule: ChecksumRewriteRule,
    totals: ChecksumResponse,
}

impl Checksum {
    pub(crate) fn new(mut request: ChecksumRequest) -> Checksum {
        // Unset fields would encode to zero bytes for a region without rows. TiDB takes empty
        // `data` for the end of all results, and drops the regions that respond later.
        let mut totals = ChecksumResponse::default();
        totals.set_checksum(0);
        totals.set_total_kvs(0);
        totals.set_total_bytes(0);

        Checksum {
            rule: request.take_rule(),
            totals,
        }
    }
}

impl Task for Checksum {
    fn process(&mut self, _: &mut Context, pairs: &Pairs) -> Result<Progress> {
        let Checksum { rule, totals } = self;
        for pair in pairs.iter() {
            let (rest, mut crc) = (
                pair.whole_key.strip_prefix(rule.get_new_prefix()),
                crc64fast::Digest::new(),
            );
            let rest =
                rest.ok_or_else(|| Error::plan("a key lacks the prefix of the rewrite rule"))?;
            for part in [rule.get_old_prefix(), rest, pair.value] {
                crc.write(part);
                totals.set_total_bytes(totals.get_total_bytes() + part.len() as u64);
            }
            totals.set_checksum(totals.get_checksum() ^ crc.sum64());
            totals.set_total_kvs(totals.get_total_kvs() + 1);
        }
        Ok(Progress::More)
    }

    fn memory(&self) -> usize {
        0
    }

    fn finish(self: Box<Self>, _: &mut Context) -> Result<Vec<u8>> {
        encode(&self.totals)
    }
}
