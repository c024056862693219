//! What a backup records beyond BR's metadata: its ranges, their digests, and its keyspaces.
//!
//! The manifest is JSON in BR's free text `backup_result`. Format 1 has only a range and a
//! keyspace, and BR writes none. Both are read as a manifest without digests.

use cluster_control::{Contents, KeyspaceDefinition};
use kvproto::brpb::BackupMeta;
use serde::{Deserialize, Serialize};
use txn_types::{KeyRange, RangeSet, overlapping};

use crate::KeyKind;
use crate::keys::keyspace_id_in;

/// Starts the `br_version` of the backups that have a manifest.
pub(crate) const WRITER: &str = "tikv-ctl";

const FORMAT: u32 = 2;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Manifest {
    format: u32,
    /// The name of the keyspace, if the backup is confined to one.
    pub(crate) keyspace: Option<String>,
    /// In the order of their ids.
    pub(crate) keyspaces: Vec<KeyspaceDefinition>,
    /// At most one for each kind of keys.
    pub(crate) sections: Vec<Section>,
    /// What the range may have that the backup lacks, in words.
    pub(crate) left_out: Vec<String>,
}

/// The keys of one kind.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Section {
    pub(crate) kind: KeyKind,
    #[serde(with = "hex_range")]
    pub(crate) range: KeyRange,
    /// Whether the long values of transactions were told from raw keys, and left out.
    pub(crate) skips_txn_values: bool,
    /// The origin of the expiry classes in the digests. A chain keeps that of its full backup.
    pub(crate) origin_secs: u64,
    /// They tile the range once the backup is complete, and none crosses a keyspace's bound.
    pub(crate) segments: Vec<Segment>,
}

/// A range with one digest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Segment {
    #[serde(with = "hex_range")]
    pub(crate) range: KeyRange,
    pub(crate) copy: CopyMode,
    /// What a client of the source read in the range. `None` if an earlier version took part.
    pub(crate) contents: Option<Contents>,
}

/// What the files of a range hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum CopyMode {
    /// Every pair. What earlier backups of the chain have in the range is void.
    Whole,
    /// The puts and deletions since the earlier backup.
    Changes,
}

#[derive(Deserialize)]
struct Versioned {
    format: Option<u32>,
}

#[derive(Deserialize)]
struct Format1 {
    start: Vec<u8>,
    end: Vec<u8>,
    /// The name and the key prefix.
    keyspace: Option<(String, Vec<u8>)>,
}

impl Manifest {
    pub(crate) fn new(sections: Vec<Section>) -> Manifest {
        Manifest {
            format: FORMAT,
            keyspace: None,
            keyspaces: Vec::new(),
            sections,
            left_out: Vec::new(),
        }
    }

    /// Reads the manifest of any format. The error completes a sentence about the backup.
    pub(crate) fn of(meta: &BackupMeta) -> Result<Manifest, String> {
        if !meta.get_br_version().starts_with(WRITER) {
            return Manifest::of_br(meta);
        }

        let text = meta.get_backup_result();
        let malformed = |error: serde_json::Error| format!("has a malformed manifest: {error}");

        match serde_json::from_str::<Versioned>(text)
            .map_err(malformed)?
            .format
        {
            None => {
                let old = serde_json::from_str(text).map_err(malformed)?;
                Ok(Manifest::of_format_1(meta, old))
            }
            Some(FORMAT) => serde_json::from_str(text).map_err(malformed),
            Some(format) => Err(format!(
                "has the format {format}, which needs a later version"
            )),
        }
    }

    fn of_br(meta: &BackupMeta) -> Result<Manifest, String> {
        let raw_range = meta.get_raw_ranges().first().cloned().unwrap_or_default();
        if !matches!(raw_range.get_cf(), "" | "default") {
            return Err("is not a backup of the default column family".to_owned());
        }

        let range = Format1 {
            start: raw_range.start_key,
            end: raw_range.end_key,
            keyspace: None,
        };
        Ok(Manifest::of_format_1(meta, range))
    }

    fn of_format_1(meta: &BackupMeta, old: Format1) -> Manifest {
        let range = KeyRange::new(&old.start, &old.end);
        let segment = Segment {
            range: range.clone(),
            copy: match meta.get_start_version() {
                0 => CopyMode::Whole,
                _ => CopyMode::Changes,
            },
            contents: None,
        };
        let section = Section {
            kind: main_kind_of(meta),
            range,
            skips_txn_values: false,
            origin_secs: 0,
            segments: vec![segment],
        };

        let definition = old.keyspace.map(|(name, prefix)| KeyspaceDefinition {
            id: keyspace_id_in(&prefix).unwrap_or_default(),
            name,
            ..KeyspaceDefinition::default()
        });
        Manifest {
            format: 1,
            keyspace: definition.as_ref().map(|keyspace| keyspace.name.clone()),
            keyspaces: Vec::from_iter(definition),
            sections: vec![section],
            left_out: Vec::new(),
        }
    }

    pub(crate) fn write_to(&self, meta: &mut BackupMeta) {
        let text = serde_json::to_string(self).expect("a manifest has only strings as map keys");

        meta.set_br_version(format!("{WRITER} {}", env!("CARGO_PKG_VERSION")));
        meta.set_backup_result(text);
    }

    /// Returns whether a backup of all keyspaces lists them.
    pub(crate) fn lists_keyspaces(&self) -> bool {
        self.format >= FORMAT
    }

    pub(crate) fn section(&self, kind: KeyKind) -> Option<&Section> {
        self.sections.iter().find(|section| section.kind == kind)
    }

    /// Returns whether this backup has all keys of an earlier one, so that it can follow it. It may
    /// have another kind of keys besides.
    pub(crate) fn covers(&self, earlier: &Manifest) -> bool {
        let has_same_range = |earlier: &Section| {
            let own = self.section(earlier.kind);
            own.is_some_and(|own| own.range == earlier.range)
        };

        self.keyspace == earlier.keyspace && earlier.sections.iter().all(has_same_range)
    }
}

impl Section {
    /// Returns whether the segments cover the range in order, without gaps or overlaps.
    pub(crate) fn is_tiled(&self) -> bool {
        let ranges = || self.segments.iter().map(|segment| &segment.range);

        let starts = ranges().map(|range| &range.start).chain([&self.range.end]);
        let ends = std::iter::once(&self.range.start).chain(ranges().map(|range| &range.end));
        let is_ascending = self
            .segments
            .is_sorted_by(|left, right| left.range.start < right.range.start);

        !self.segments.is_empty() && is_ascending && starts.eq(ends)
    }

    /// Returns whether a digest shows that the source had a pair.
    pub(crate) fn has_pairs_in_digests(&self) -> bool {
        let mut digests = self.segments.iter().flat_map(|segment| &segment.contents);
        digests.any(|contents| !contents.total().is_empty())
    }

    /// Returns the keys that were copied whole.
    pub(crate) fn copied_whole(&self) -> RangeSet {
        let segments = self.segments.iter();
        let whole = segments.filter(|segment| segment.copy == CopyMode::Whole);
        whole.map(|segment| segment.range.clone()).collect()
    }

    /// Returns whether this section was copied whole where `earlier` may have had pairs. Some of
    /// those may be gone, although no file has a deletion for them.
    pub(crate) fn voids_pairs_of(&self, earlier: &Section) -> bool {
        let may_have_pairs = |segment: &Segment| {
            let contents = segment.contents.as_ref();
            contents.is_none_or(|contents| !contents.total().is_empty())
        };

        self.copied_whole().ranges().iter().any(|range| {
            let voided = overlapping(&earlier.segments, |segment| &segment.range, range);
            voided.iter().any(may_have_pairs)
        })
    }
}

/// Returns the kind of the keys that BR finds in a backup: those of `files`. The files of the other
/// kind are in `ranges`, which BR ignores.
pub(crate) fn main_kind_of(meta: &BackupMeta) -> KeyKind {
    match meta.get_is_raw_kv() {
        true => KeyKind::Raw,
        false => KeyKind::Txn,
    }
}

/// A range as its two bounds in hexadecimal.
pub(crate) mod hex_range {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};
    use txn_types::KeyRange;

    pub(crate) fn serialize<S: Serializer>(range: &KeyRange, output: S) -> Result<S::Ok, S::Error> {
        [hex::encode(&range.start), hex::encode(&range.end)].serialize(output)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<KeyRange, D::Error> {
        let [start, end] = <[String; 2]>::deserialize(input)?;

        Ok(KeyRange {
            start: hex::decode(start).map_err(D::Error::custom)?,
            end: hex::decode(end).map_err(D::Error::custom)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Manifest, String> {
        let mut meta = BackupMeta::default();
        meta.set_br_version("tikv-ctl 0.1.0".to_owned());
        meta.set_backup_result(text.to_owned());
        Manifest::of(&meta)
    }

    /// Backups have this text, so every later version must read it.
    #[test]
    fn format_2_has_this_text() {
        let text = concat!(
            r#"{"format":2,"keyspace":null,"#,
            r#""keyspaces":[{"id":1,"name":"shop","state":1,"config":{"a":"b"}}],"#,
            r#""sections":[{"kind":"raw","range":["72","73"],"#,
            r#""skips-txn-values":false,"origin-secs":7,"segments":["#,
            r#"{"range":["72","7201"],"copy":"changes","contents":null},"#,
            r#"{"range":["7201","73"],"copy":"whole","contents":{"#,
            r#""lasting":{"pairs":1,"bytes":2,"hash":18446744073709551615},"#,
            r#""expiring":{"5":{"pairs":3,"bytes":4,"hash":5}}}}]}],"#,
            r#""left-out":["transactional keys"]}"#,
        );

        let manifest = read(text).unwrap();

        assert_eq!(serde_json::to_string(&manifest).unwrap(), text);
        assert!(manifest.sections[0].is_tiled());
    }

    #[test]
    fn format_1_is_one_segment_without_a_digest() {
        let text = r#"{"start":[120,0,0,3],"end":[120,0,0,4],"keyspace":["shop",[120,0,0,3]]}"#;

        let manifest = read(text).unwrap();

        assert_eq!(manifest.keyspace.as_deref(), Some("shop"));
        assert_eq!(manifest.keyspaces[0].id, 3);
        assert_eq!(manifest.sections[0].segments[0].contents, None);
        assert!(manifest.sections[0].is_tiled());
    }

    #[test]
    fn later_format_is_rejected() {
        assert!(
            read(r#"{"format":3}"#)
                .unwrap_err()
                .contains("later version")
        );
    }
}
