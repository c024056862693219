//! The faults that last long or damage stored data. They run beside those of `crate::faults`.
//!
//! All of them target one server, the victim: a flipped bit can stay unnoticed for a whole run, and
//! the cluster promises to survive only the loss of one store's replicas.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use encryption::Encryption;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

use super::at_rest::AtRest;
use super::profile::{MIB, RESERVE_BYTES};
use crate::cluster::{Cluster, Server};
use crate::faults::FaultInjector;
use crate::page_cache::files_below;

const PAUSE_MS: Range<u64> = 1_000..6_000;
const LENGTH_MS: Range<u64> = 8_000..20_000;
/// Long enough for the other stores' logs to reach their bound, and to stay there.
const ABSENCE_MS: Range<u64> = 8_000..40_000;
/// How long a store runs after it is ready, so that PD learns that its copy is old.
pub(super) const COPY_AGE: Duration = Duration::from_secs(3);
/// The free space of [`Damage::LowSpace`]: a few seconds of writes above the reserve.
const LOW_SPACE_BYTES: u64 = RESERVE_BYTES + 4 * MIB;
/// In an SST of this size, the first quarter is data blocks.
const SST_BYTES_MIN: usize = 8 << 10;
/// The end of the table property that names the column family `raft`, with its value. Damage to
/// that column family costs the whole store, which then needs an operator.
const RAFT_CF_PROPERTY: &[u8] = b"nameraft";
/// The table properties are within this many bytes of the end of an SST.
const SST_TAIL_BYTES: usize = 4 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Damage {
    /// Some writes and syncs take up to 80 ms longer, so that threads overtake each other.
    UnevenLatency,
    /// One bit of a data block of an SST, or of a blob file, changes.
    FlippedBit,
    /// The disk has little more free than the reserve. The store must not use up the rest.
    LowSpace,
    /// The server is killed, and stays away while logs are purged and regions change.
    LongAbsence,
    /// The server restarts from a copy of its directory that was taken before its last run.
    OldCopy,
}

impl Damage {
    pub(super) const ALL: [Damage; 5] = [
        Damage::UnevenLatency,
        Damage::FlippedBit,
        Damage::LowSpace,
        Damage::LongAbsence,
        Damage::OldCopy,
    ];
}

enum State {
    Idle {
        until: Instant,
    },
    /// The victim has restarted after its directory was copied, and is not ready yet.
    Copied,
    Active {
        damage: Damage,
        until: Instant,
    },
}

pub(super) struct DamageInjector {
    victim: usize,
    kinds: Vec<Damage>,
    /// The next faults. Refilled with `kinds` and shuffled when empty.
    deck: Vec<Damage>,
    state: State,
    rng: StdRng,
    pub(super) counts: BTreeMap<Damage, u64>,
}

impl DamageInjector {
    pub(super) fn new(seed: u64, victim: usize, kinds: &[Damage]) -> DamageInjector {
        let mut injector = DamageInjector {
            victim,
            kinds: kinds.to_vec(),
            deck: Vec::new(),
            state: State::Copied,
            rng: StdRng::seed_from_u64(seed),
            counts: BTreeMap::new(),
        };
        injector.rest();
        injector
    }

    fn after(&mut self, millis: Range<u64>) -> Instant {
        Instant::now() + Duration::from_millis(self.rng.random_range(millis))
    }

    fn rest(&mut self) {
        self.state = State::Idle {
            until: self.after(PAUSE_MS),
        };
    }

    /// Starts or ends a fault when that is due. Returns the event to log.
    pub(super) async fn tick(
        &mut self,
        cluster: &mut Cluster,
        faults: &mut FaultInjector,
        at_rest: &AtRest,
    ) -> anyhow::Result<Option<String>> {
        let now = Instant::now();
        match self.state {
            State::Idle { until } if now >= until => {
                // A server that has just been replaced has no data to damage or to copy yet.
                if cluster.is_ready(self.victim).await {
                    return self.inject(cluster, faults, at_rest);
                }
                self.rest();
            }
            State::Idle { .. } => {}
            State::Copied => {
                cluster.check_running_one(self.victim)?;
                if cluster.is_ready(self.victim).await {
                    self.state = State::Active {
                        damage: Damage::OldCopy,
                        until: now + COPY_AGE,
                    };
                }
            }
            State::Active { until, .. } if now >= until => return self.heal(cluster, faults),
            State::Active { damage, .. } => return self.check(cluster, faults, damage),
        }
        Ok(None)
    }

    /// Checks the victim during a fault. Returns the event to log.
    fn check(
        &self,
        cluster: &mut Cluster,
        faults: &FaultInjector,
        damage: Damage,
    ) -> anyhow::Result<Option<String>> {
        if let (Damage::LowSpace, Some(disk)) = (damage, &cluster.servers[self.victim].disk) {
            let free_bytes = disk.free_bytes()?;
            ensure!(
                free_bytes >= MIB,
                "server {} has filled its disk despite its reserve: {free_bytes} bytes are free",
                self.victim
            );
        }

        match damage {
            Damage::LongAbsence => Ok(None),
            // This process has started after the last full disk.
            Damage::OldCopy => cluster.check_running_one(self.victim).map(|()| None),
            Damage::UnevenLatency | Damage::FlippedBit | Damage::LowSpace => {
                faults.check_exit(cluster, self.victim)
            }
        }
    }

    fn inject(
        &mut self,
        cluster: &mut Cluster,
        faults: &mut FaultInjector,
        at_rest: &AtRest,
    ) -> anyhow::Result<Option<String>> {
        if self.deck.is_empty() {
            self.deck = self.kinds.clone();
            self.deck.shuffle(&mut self.rng);
        }
        let Some(damage) = self.deck.pop_if(|_| faults.reserve(self.victim)) else {
            return Ok(None);
        };

        let server = &mut cluster.servers[self.victim];
        let mut event = format!("server {} has the fault {damage:?}", self.victim);
        let length_ms = match damage {
            Damage::LongAbsence => ABSENCE_MS,
            _ => LENGTH_MS,
        };
        self.state = State::Active {
            damage,
            until: self.after(length_ms),
        };
        match damage {
            Damage::UnevenLatency => server.page_cache.set_uneven(true)?,
            Damage::LongAbsence => server.process().kill()?,
            Damage::LowSpace => match &server.disk {
                Some(disk) => disk.fill_except(LOW_SPACE_BYTES)?,
                None => return self.heal(cluster, faults).map(|_| None),
            },
            Damage::FlippedBit => {
                let db = server.data_directory().join("db");
                let flipped = flip_a_bit(&db, &at_rest.keys_of(server)?, &mut self.rng)?;
                self.heal(cluster, faults)?;
                match flipped {
                    Some(path) => event += &format!(" in {}", path.display()),
                    None => return Ok(None),
                }
            }
            Damage::OldCopy => {
                server.process().kill()?;
                copy_directory(&server.data_directory(), &copy_of(server))?;
                cluster.restart(self.victim)?;

                self.state = State::Copied;
                return Ok(Some(format!(
                    "server {} is copied and restarted",
                    self.victim
                )));
            }
        }
        *self.counts.entry(damage).or_default() += 1;
        Ok(Some(event))
    }

    /// Ends the active fault, if there is one. Returns the event to log.
    pub(super) fn heal(
        &mut self,
        cluster: &mut Cluster,
        faults: &mut FaultInjector,
    ) -> anyhow::Result<Option<String>> {
        let server = &mut cluster.servers[self.victim];
        let mut event = None;

        if let State::Active { damage, until } = self.state {
            event = Some(format!(
                "the fault {damage:?} of server {} has ended",
                self.victim
            ));
            match damage {
                Damage::UnevenLatency => server.page_cache.set_uneven(false)?,
                Damage::LowSpace => server.disk.iter_mut().try_for_each(|disk| disk.heal())?,
                Damage::LongAbsence => cluster.restart(self.victim)?,
                Damage::FlippedBit => {}
                // PD may not know yet that the copy is old, and then nothing can detect it.
                Damage::OldCopy if Instant::now() < until => event = None,
                Damage::OldCopy => {
                    server.wipe()?;
                    copy_directory(&copy_of(server), &server.data_directory())?;
                    cluster.restart(self.victim)?;

                    *self.counts.entry(damage).or_default() += 1;
                    event = Some(format!("server {} restarts from its old copy", self.victim));
                }
            }
        }

        faults.release();
        self.rest();
        Ok(event)
    }
}

/// Returns the place of a server's copy, which is outside its disk.
pub(super) fn copy_of(server: &Server) -> PathBuf {
    server.home().join("old-copy")
}

/// Replaces `destination` by a copy of the files below `source`, and syncs them.
pub(super) fn copy_directory(source: &Path, destination: &Path) -> anyhow::Result<()> {
    if destination.exists() {
        fs::remove_dir_all(destination)?;
    }

    for file in files_below(source)? {
        let copy = destination.join(file.strip_prefix(source)?);
        fs::create_dir_all(copy.parent().context("a file has a parent")?)?;
        fs::copy(&file, &copy)?;
    }
    Ok(())
}

/// Flips a bit in a data block of an SST with user data, or in a blob file. Returns the file, if
/// there is one.
pub(super) fn flip_a_bit(
    db: &Path,
    keys: &Encryption,
    rng: &mut StdRng,
) -> anyhow::Result<Option<PathBuf>> {
    let mut candidates = Vec::new();
    for entry in fs::read_dir(db)? {
        let path = entry?.path();
        let is_blob_file = match path.extension().and_then(|extension| extension.to_str()) {
            Some("sst") => false,
            Some("blob") => true,
            _ => continue,
        };

        // A compaction may have deleted the file, or may still be writing it.
        let Ok(mut file) = keys.open_file(&path) else {
            continue;
        };
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;

        let tail = &bytes[bytes.len().saturating_sub(SST_TAIL_BYTES)..];
        let has = |text: &[u8]| tail.windows(text.len()).any(|window| window == text);

        let has_user_data = is_blob_file || (has(b"rocksdb.") && !has(RAFT_CF_PROPERTY));
        if bytes.len() >= SST_BYTES_MIN && has_user_data {
            candidates.push((path, file.content().header_bytes(), bytes.len() as u64));
        }
    }

    let Some((path, header_bytes, len)) = candidates.choose(rng) else {
        return Ok(None);
    };
    let Ok(file) = File::options().read(true).write(true).open(path) else {
        return Ok(None);
    };

    let offset = header_bytes + rng.random_range(0..len / 4);
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)?;
    file.write_all_at(&[byte[0] ^ (1 << rng.random_range(0..u8::BITS))], offset)?;
    Ok(Some(path.clone()))
}
