//! The checksum of key ranges: the XOR of the CRC-64/XZ of each key with its value.

use sql_expr::EvalContext;
use sql_types::{Context, Error, Result};
use tipb::{ChecksumRequest, ChecksumResponse, ChecksumRewriteRule};

use crate::batch::PairRun;
use crate::task::{StageInput, Task};
use crate::wire::encode;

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
    fn consume(&mut self, _: &mut EvalContext, pairs: PairRun<'_>) -> Result<Option<StageInput>> {
        let Checksum { rule, totals } = self;

        for pair in pairs.iter() {
            let Some(key_suffix) = pair.whole_key.strip_prefix(rule.get_new_prefix()) else {
                return Err(Error::plan("a key lacks the prefix of the rewrite rule"));
            };

            let mut crc = crc64fast::Digest::new();
            for part in [rule.get_old_prefix(), key_suffix, pair.value] {
                crc.write(part);
                totals.set_total_bytes(totals.get_total_bytes() + part.len() as u64);
            }

            totals.set_checksum(totals.get_checksum() ^ crc.sum64());
            totals.set_total_kvs(totals.get_total_kvs() + 1);
        }
        Ok(None)
    }

    fn memory(&self) -> usize {
        0
    }

    fn finish(self: Box<Self>, _: &mut Context) -> Result<Vec<u8>> {
        encode(&self.totals)
    }
}
