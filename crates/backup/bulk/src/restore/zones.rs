//! Decides where the keys of a backup go in the target. No IO.
//!
//! A key under API V2 has the id of its keyspace, and the same name may have another id in the
//! target. So keyspaces are matched by name.

use api_version::ApiVersion;
use cluster_control::KeyspaceDefinition;
use kvproto::keyspacepb::KeyspaceState;
use txn_types::{KeyRange, RangeSet, overlapping};

use super::RestoreOptions;
use crate::manifest::{Section, Segment};
use crate::stored::StoredBackup;
use crate::{Error, KeyKind, Result};

/// The keyspace that every cluster has, under the same name.
const DEFAULT_KEYSPACE_ID: u32 = 0;

/// A range of a backup whose keys all go to the target in the same way.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Zone {
    pub(super) kind: KeyKind,
    pub(super) source: KeyRange,
    /// The keyspace with its id in the backup and its name in the target. Without one, the keys
    /// stay as they are.
    pub(super) keyspace: Option<KeyspaceDefinition>,
}

/// The change of the keyspace prefix in a zone. Both are empty if the keys stay as they are.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Rewrite {
    pub(super) old_prefix: Vec<u8>,
    pub(super) new_prefix: Vec<u8>,
}

impl Rewrite {
    pub(super) fn between(kind: KeyKind, old_id: u32, new_id: u32) -> Rewrite {
        match old_id == new_id {
            true => Rewrite::default(),
            false => Rewrite {
                old_prefix: kind.prefix(old_id),
                new_prefix: kind.prefix(new_id),
            },
        }
    }

    pub(super) fn changes_keys(&self) -> bool {
        !self.old_prefix.is_empty()
    }

    /// Returns where a range within the zone lies in the target.
    pub(super) fn apply(&self, range: &KeyRange) -> KeyRange {
        let moved = |key: &[u8]| {
            let rest = key.strip_prefix(self.old_prefix.as_slice())?;
            Some([&self.new_prefix, rest].concat())
        };

        // The end of a keyspace lacks its prefix.
        let whole = KeyRange::with_prefix(&self.new_prefix);
        KeyRange {
            start: moved(&range.start).unwrap_or(whole.start),
            end: moved(&range.end).unwrap_or(whole.end),
        }
    }
}

/// Returns the zones to restore of a chain. `target_keyspace` is the one that the cluster is
/// confined to.
pub(super) fn zones_of(
    chain: &[StoredBackup],
    api_version: ApiVersion,
    target_keyspace: Option<&str>,
    options: &RestoreOptions,
) -> Result<Vec<Zone>> {
    let last = chain.last().expect("a chain has a backup");
    let manifest = &last.manifest;

    let source_keyspace = options.source_keyspace.as_deref();
    let source_keyspace = source_keyspace
        .or(manifest.keyspace.as_deref())
        .or(target_keyspace);

    if options.keeps_keyspace_ids {
        if api_version != ApiVersion::V2
            || target_keyspace.is_some()
            || options.source_keyspace.is_some()
        {
            return Err(Error::Invalid(
                "keyspace ids can be kept only under API V2, and if no keyspace is named"
                    .to_owned(),
            ));
        }
        return Ok(manifest.sections.iter().map(unchanged).collect());
    }

    if let Some(name) = source_keyspace {
        return one_keyspace(last, name, target_keyspace.unwrap_or(name));
    }

    let mut zones = Vec::new();
    for section in &manifest.sections {
        if api_version != ApiVersion::V2 {
            zones.push(unchanged(section));
        } else if manifest.lists_keyspaces() {
            zones.extend(all_keyspaces(last, section)?);
        } else {
            chain
                .iter()
                .try_for_each(|backup| require_only_default(backup, section.kind))?;
            zones.push(unchanged(section));
        }
    }
    Ok(zones)
}

fn unchanged(section: &Section) -> Zone {
    Zone {
        kind: section.kind,
        source: section.range.clone(),
        keyspace: None,
    }
}

fn zone_of(section: &Section, keyspace: &KeyspaceDefinition) -> Option<Zone> {
    let keys = KeyRange::with_prefix(&section.kind.prefix(keyspace.id));

    Some(Zone {
        kind: section.kind,
        source: section.range.intersection(&keys)?,
        keyspace: Some(keyspace.clone()),
    })
}

fn one_keyspace(backup: &StoredBackup, name: &str, new_name: &str) -> Result<Vec<Zone>> {
    let manifest = &backup.manifest;
    let missing = || Error::Invalid(format!("{} records no keyspace {name}", backup.name()));

    let mut keyspaces = manifest.keyspaces.iter();
    let keyspace = keyspaces
        .find(|keyspace| keyspace.name == name)
        .ok_or_else(missing)?;

    // A copy is made to be read, and an archived keyspace can never be enabled again.
    let mut renamed = keyspace.clone();
    if new_name != name {
        new_name.clone_into(&mut renamed.name);
        renamed.state = KeyspaceState::ENABLED as i32;
    }

    let sections = manifest.sections.iter();
    let zones: Vec<Zone> = sections
        .filter_map(|section| zone_of(section, &renamed))
        .collect();
    match zones.is_empty() {
        true => Err(missing()),
        false => Ok(zones),
    }
}

/// Returns a zone for each keyspace, and for the keys of TiDB, which are outside of any.
fn all_keyspaces(backup: &StoredBackup, section: &Section) -> Result<Vec<Zone>> {
    let keyspaces = backup.manifest.keyspaces.iter();
    let mut zones: Vec<Zone> = keyspaces
        .filter_map(|keyspace| zone_of(section, keyspace))
        .collect();

    let named: RangeSet = zones.iter().map(|zone| zone.source.clone()).collect();
    let all_ids = section.kind.in_all_keyspaces();
    let bounds = [all_ids.start.clone(), all_ids.end.clone()];

    for gap in named.gaps_in(&section.range) {
        for range in gap.cut(&bounds) {
            if !all_ids.contains(&range.start) {
                zones.push(Zone {
                    kind: section.kind,
                    source: range,
                    keyspace: None,
                });
            } else if has_pairs_in(backup, section, &range) {
                return Err(Error::UnnamedKeyspaces(backup.name().to_owned()));
            }
        }
    }
    Ok(zones)
}

fn has_pairs_in(backup: &StoredBackup, section: &Section, range: &KeyRange) -> bool {
    let has_pairs = |segment: &Segment| match &segment.contents {
        Some(contents) => contents.total().pairs > 0,
        None => has_files_in(backup, section.kind, &segment.range),
    };

    let segments = overlapping(&section.segments, |segment| &segment.range, range);
    segments.iter().any(has_pairs)
}

fn has_files_in(backup: &StoredBackup, kind: KeyKind, range: &KeyRange) -> bool {
    !overlapping(backup.groups(kind), |group| &group.range, range).is_empty()
}

/// Fails if a backup without a list of keyspaces may have data of any but the default one.
fn require_only_default(backup: &StoredBackup, kind: KeyKind) -> Result<()> {
    let other_ids = KeyRange {
        start: kind.prefix(DEFAULT_KEYSPACE_ID + 1),
        end: kind.in_all_keyspaces().end,
    };

    match has_files_in(backup, kind, &other_ids) {
        true => Err(Error::UnnamedKeyspaces(backup.name().to_owned())),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_moves_to_the_new_id_up_to_the_end_of_its_keyspace() {
        let rewrite = Rewrite::between(KeyKind::Txn, 0xff, 2);
        let source = KeyRange::new(b"x\0\0\xffkey", &KeyRange::with_prefix(b"x\0\0\xff").end);

        assert_eq!(
            rewrite.apply(&source),
            KeyRange::new(b"x\0\0\x02key", b"x\0\0\x03")
        );
        assert_eq!(Rewrite::default().apply(&source), source);
    }
}
