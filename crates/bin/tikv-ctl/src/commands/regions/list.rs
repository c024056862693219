//! `tikv-ctl regions`: scans PD's regions page by page.

use anyhow::{Context as _, anyhow};

use crate::commands::regions::region_table::{ClusterState, Health, RegionRow, RegionTable};
use crate::connect::pd_api::{PdApi, RegionInfo, Stores};
use crate::flags::cluster::RegionsArgs;
use crate::flags::{Style, Target};
use crate::print;
use crate::text::boundaries::Boundaries;
use crate::text::key;

/// Number of regions per request.
const PAGE: usize = 1000;

/// Prints the regions that match `args`, page by page.
pub(crate) async fn run(args: &RegionsArgs, style: Style, target: &Target) -> anyhow::Result<()> {
    let bytes =
        |text: &str| key::parse(text, style.form()).map_err(|error| anyhow!("{text}: {error}"));
    let start = bytes(&args.start)?;
    let end = args.end.as_deref().map(bytes).transpose()?;
    let one = args.key.as_deref().map(bytes).transpose()?;
    let pd_api = PdApi::connect(target)?;
    let boundaries = Boundaries::of(target, args.raw).await?;
    let cluster = ClusterState::of(&pd_api)?;
    if let Some(store) = args.store {
        known(&cluster.stores, store)?;
    }
    let is_wanted = |region: &RegionInfo| {
        args.store.is_none_or(|id| region.on_store(id).is_some())
            && !(args.unhealthy && cluster.health(region) == Health::Ok)
    };
    let row = |region: &RegionInfo| RegionRow::new(region, &cluster, &boundaries);
    let mut table = RegionTable::new(style.json);
    let mut show = |regions: &[RegionInfo]| {
        let rows: Vec<_> = regions.iter().map(row).collect();
        table.page(&rows).map(|lines| lines.as_deref().map(print))
    };
    let may_be_more = if let Some(key) = one {
        let key = boundaries.encode(&key);
        let mut found = pd_api.regions((&key, b""), 1)?.into_iter();
        let region = found.find(|region| region.contains(&key));
        let region = region.context("PD has no region for this key")?;
        let region = Some(region).filter(is_wanted);
        show(region.as_slice())?;
        false
    } else {
        let (start, end) = boundaries.range(&start, end.as_deref());
        let page = |from: &[u8]| pd_api.regions((from, &end), PAGE);
        let range = (start, end.as_slice());
        scan(range, args.limit as usize, page, is_wanted, |found| {
            show(found)?;
            Ok(())
        })?
    };
    print(&table.end(may_be_more));
    Ok(())
}

/// Calls `visit` for every region.
pub(crate) fn each(pd_api: &PdApi, mut visit: impl FnMut(&RegionInfo)) -> anyhow::Result<()> {
    let page = |from: &[u8]| pd_api.regions((from, b""), PAGE);
    let all = (Vec::new(), &b""[..]);
    scan(
        all,
        usize::MAX,
        page,
        |_| true,
        |found| {
            found.iter().for_each(&mut visit);
            Ok(())
        },
    )?;
    Ok(())
}

/// Returns the store with this id, or an error that lists the existing ones.
pub(crate) fn known(
    stores: &Stores,
    id: u64,
) -> anyhow::Result<&crate::connect::pd_api::StoreInfo> {
    stores.get(&id).with_context(|| {
        let ids: Vec<_> = stores.keys().map(u64::to_string).collect();
        format!("store {id} not found; the stores are {}", ids.join(", "))
    })
}

/// Passes the matching regions of a range to `show`, page by page, up to `limit`. Returns whether
/// there may be more.
fn scan(
    (mut from, end): (Vec<u8>, &[u8]),
    limit: usize,
    page: impl Fn(&[u8]) -> anyhow::Result<Vec<RegionInfo>>,
    is_wanted: impl Fn(&RegionInfo) -> bool,
    mut show: impl FnMut(&[RegionInfo]) -> anyhow::Result<()>,
) -> anyhow::Result<bool> {
    let in_range = |key: &[u8]| end.is_empty() || key < end;
    let mut left = limit;
    while in_range(&from) {
        let mut found = page(&from)?;
        let next = found.last().map(|region| region.end_key.clone());
        // Older PD versions ignore the end key.
        found.retain(|region| in_range(&region.start_key) && is_wanted(region));
        found.truncate(left);
        show(&found)?;
        left -= found.len();
        if let Some(last) = found.last().filter(|_| left == 0) {
            return Ok(!last.end_key.is_empty() && in_range(&last.end_key));
        }
        match next {
            // Without progress the loop would never end.
            Some(next) if next > from => from = next,
            _ => break,
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns 2 regions per page. Each spans one letter, and the last is unbounded.
    fn page(from: &[u8]) -> anyhow::Result<Vec<RegionInfo>> {
        let letters = b"abcdefg";
        let first = letters.iter().rposition(|letter| &[*letter][..] <= from);
        let regions = (first.unwrap_or(0)..letters.len()).take(2);
        let region = |at: usize| RegionInfo {
            id: at as u64,
            start_key: vec![letters[at]],
            end_key: letters
                .get(at + 1)
                .map(|end| vec![*end])
                .unwrap_or_default(),
            ..RegionInfo::default()
        };
        Ok(regions.map(region).collect())
    }

    fn scanned(range: (&[u8], &[u8]), limit: usize) -> (Vec<u64>, bool) {
        let mut shown = Vec::new();
        let is_odd = |region: &RegionInfo| region.id % 2 == 1;
        let may_be_more = scan((range.0.to_vec(), range.1), limit, page, is_odd, |found| {
            shown.extend(found.iter().map(|region| region.id));
            Ok(())
        });
        (shown, may_be_more.unwrap())
    }

    #[test]
    fn pages_follow_each_other_up_to_the_limit() {
        assert_eq!(scanned((b"", b""), 9), (vec![1, 3, 5], false));
        assert_eq!(scanned((b"", b"g"), 3), (vec![1, 3, 5], false));
        assert_eq!(scanned((b"", b""), 2), (vec![1, 3], true));
        assert_eq!(scanned((b"c", b"e"), 9), (vec![3], false));
        assert_eq!(scanned((b"e", b"c"), 9), (vec![], false));
    }

    #[test]
    fn scan_stops_when_pd_repeats_a_page() {
        let same = |_: &[u8]| page(b"a");
        let mut pages = 0;
        let scanned = scan(
            (b"d".to_vec(), b""),
            9,
            same,
            |_| true,
            |_| {
                pages += 1;
                Ok(())
            },
        );
        assert_eq!((scanned.unwrap(), pages), (false, 1));
    }
}
