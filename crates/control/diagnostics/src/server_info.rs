//! The hardware, the load and the kernel settings of the host, under TiKV's names.
//!
//! Sizes are bytes, and a `-percent` is a fraction. What the host does not reveal is left out. The
//! memory is that of the process's cgroup, if it has a limit.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use kvproto::diagnosticspb::{ServerInfoItem, ServerInfoType};
use procfs::process::Process;
use procfs::{CpuInfo, Current as _, CurrentSI as _, KernelStats, LoadAverage, Meminfo};
use runtime::Runtime;
use walkdir::os::unix::PermissionsExt as _;

use crate::cgroup;

const LOAD_INTERVAL: Duration = Duration::from_secs(1);
const SYSCTL: &str = "/proc/sys/";
const READABLE_BY_ALL: u32 = 0o004;
const INTERFACE_FLAGS: [(&str, u32); 5] = [
    ("is-up", 0x1),
    ("is-broadcast", 0x2),
    ("is-loopback", 0x8),
    ("is-point-to-point", 0x10),
    ("is-multicast", 0x1000),
];

/// Items by their type and name.
#[derive(Default)]
struct Items(BTreeMap<(&'static str, String), ServerInfoItem>);

impl Items {
    fn add(&mut self, (tp, name): (&'static str, &str), key: &str, value: impl ToString) {
        let pair = self
            .0
            .entry((tp, name.to_owned()))
            .or_default()
            .pairs
            .push_default();
        (pair.key, pair.value) = (key.to_owned(), value.to_string());
    }

    fn add_space(&mut self, item: (&'static str, &str), total: u64, free: u64) {
        self.add(item, "total", total);
        for (key, bytes) in [("free", free), ("used", total.saturating_sub(free))] {
            self.add(item, key, bytes);
            self.add(
                item,
                &format!("{key}-percent"),
                format!("{:.2}", bytes as f64 / total.max(1) as f64),
            );
        }
    }
}

fn read(path: impl AsRef<Path>) -> Option<String> {
    Some(std::fs::read_to_string(path).ok()?.trim().to_owned())
}

fn add_processor(items: &mut Items) {
    let item = ("cpu", "cpu");
    items.add(item, "cpu-arch", std::env::consts::ARCH);
    items.add(
        item,
        "cpu-logical-cores",
        std::thread::available_parallelism().map_or(1, usize::from),
    );
    let Ok(info) = CpuInfo::current() else { return };
    let core_of = |cpu| {
        (
            info.physical_id(cpu),
            info.get_field(cpu, "core id").ok_or(cpu),
        )
    };
    let cores = std::collections::BTreeSet::from_iter((0..info.num_cores()).map(core_of));
    items.add(item, "cpu-physical-cores", cores.len());
    for (key, field, unit) in [
        ("cpu-frequency", "cpu MHz", "MHz"),
        ("cpu-vendor-id", "vendor_id", ""),
    ] {
        if let Some(value) = info.get_field(0, field) {
            items.add(item, key, format!("{value}{unit}"));
        }
    }
}

/// Network file systems are left out, because a query of their size may hang.
fn add_disks(items: &mut Items) {
    for mount in procfs::mounts().unwrap_or_default() {
        if let Some(name) = mount.fs_spec.strip_prefix("/dev/")
            && !items.0.contains_key(&("disk", name.to_owned()))
            && let Ok(space) = rustix::fs::statvfs(&*mount.fs_file)
        {
            // A partition has the queue of its parent.
            let queue = |at| read(format!("/sys/class/block/{name}/{at}/queue/rotational"));
            let kind = match queue(".").or_else(|| queue("..")).as_deref() {
                Some("0") => "SSD",
                Some(_) => "HDD",
                None => "Unknown",
            };
            for (key, value) in [
                ("type", kind),
                ("fstype", &mount.fs_vfstype),
                ("path", &mount.fs_file),
            ] {
                items.add(("disk", name), key, value);
            }
            let [total, free] =
                [space.f_blocks, space.f_bavail].map(|it| it.saturating_mul(space.f_frsize));
            items.add_space(("disk", name), total, free);
        }
    }
}

fn add_interfaces(items: &mut Items) {
    for name in procfs::net::dev_status().unwrap_or_default().keys() {
        let attribute = |file| read(format!("/sys/class/net/{name}/{file}"));
        for (key, file) in [("mac", "address"), ("index", "ifindex")] {
            if let Some(value) = attribute(file) {
                items.add(("net", name), key, value);
            }
        }
        if let Some(flags) =
            attribute("flags").and_then(|it| u32::from_str_radix(it.strip_prefix("0x")?, 16).ok())
        {
            items.add(("net", name), "flag", flags);
            for (key, bit) in INTERFACE_FLAGS {
                items.add(("net", name), key, flags & bit != 0);
            }
        }
    }
    for address in if_addrs::get_if_addrs().unwrap_or_default() {
        items.add(("net", &address.name), "ip", address.ip());
    }
}

fn add_kernel_settings(items: &mut Items) {
    for entry in walkdir::WalkDir::new(SYSCTL)
        .sort_by_file_name()
        .into_iter()
        .flatten()
    {
        // The others include secret keys.
        if entry
            .metadata()
            .is_ok_and(|it| it.permissions().mode() & READABLE_BY_ALL != 0)
            && let Some(value) = read(entry.path())
        {
            let key = entry.path().to_string_lossy()[SYSCTL.len()..].replace('/', ".");
            items.add(("system", "sysctl"), &key, value);
        }
    }
    if let Some(value) = read("/sys/kernel/mm/transparent_hugepage/enabled") {
        items.add(("system", "kernel"), "transparent_hugepage_enabled", value);
    }
}

/// Returns the kernel's counters by type, name and key.
fn counters() -> BTreeMap<(&'static str, String, &'static str), u64> {
    let mut all = BTreeMap::new();
    let mut add = |tp, name: &str, values: &[(&'static str, u64)]| {
        all.extend(
            values
                .iter()
                .map(|(key, value)| ((tp, name.to_owned(), *key), *value)),
        );
    };
    if let Ok(KernelStats { total: it, .. }) = KernelStats::current() {
        add(
            "cpu",
            "usage",
            &[
                ("user", it.user),
                ("nice", it.nice),
                ("system", it.system),
                ("idle", it.idle),
            ],
        );
        let optional = [
            ("iowait", it.iowait),
            ("irq", it.irq),
            ("softirq", it.softirq),
            ("steal", it.steal),
            ("guest", it.guest),
            ("guest_nice", it.guest_nice),
        ];
        add(
            "cpu",
            "usage",
            &optional.map(|(key, ticks)| (key, ticks.unwrap_or(0))),
        );
    }
    for (name, it) in procfs::net::dev_status().unwrap_or_default() {
        let values = [
            ("rx-bytes/s", it.recv_bytes),
            ("rx-packets/s", it.recv_packets),
            ("rx-errors/s", it.recv_errs),
            ("tx-bytes/s", it.sent_bytes),
            ("tx-packets/s", it.sent_packets),
            ("tx-errors/s", it.sent_errs),
        ];
        add("net", &name, &values);
    }
    for it in procfs::diskstats().unwrap_or_default() {
        let values = [
            ("read_io/s", it.reads),
            ("read_merges/s", it.merged),
            ("read_sectors/s", it.sectors_read),
            ("read_ticks/s", it.time_reading),
            ("write_io/s", it.writes),
            ("write_merges/s", it.writes_merged),
            ("write_sectors/s", it.sectors_written),
            ("write_ticks/s", it.time_writing),
            ("in_flight/s", it.in_progress),
            ("io_ticks/s", it.time_in_progress),
            ("time_in_queue/s", it.weighted_time_in_progress),
        ];
        add("io", &it.name, &values);
    }
    all
}

async fn add_load(items: &mut Items, runtime: &Runtime) {
    let (before, began) = (counters(), runtime.clock.now());
    runtime.timer.sleep(LOAD_INTERVAL).await;
    let (mut changes, seconds) = (counters(), (runtime.clock.now() - began).as_secs_f64());
    for (key, value) in &mut changes {
        *value = before.get(key).map_or(0, |it| value.saturating_sub(*it));
    }
    // The time of guests is a part of `user` and `nice`.
    let ticks = changes
        .iter()
        .filter(|((tp, _, key), _)| *tp == "cpu" && !key.starts_with("guest"));
    let ticks = ticks.map(|(_, it)| it).sum::<u64>().max(1) as f64;
    for ((tp, name, key), change) in changes {
        let divisor = if tp == "cpu" { ticks } else { seconds };
        items.add((tp, &name), key, format!("{:.2}", change as f64 / divisor));
    }
    if let Ok(it) = LoadAverage::current() {
        for (key, load) in [
            ("load1", it.one),
            ("load5", it.five),
            ("load15", it.fifteen),
        ] {
            items.add(("cpu", "cpu"), key, format!("{load:.2}"));
        }
    }
    if let Ok(host) = Meminfo::current() {
        let memory = Memory::of_process(&host);

        items.add_space(("memory", "virtual"), memory.total, memory.free);
        items.add_space(("memory", "swap"), host.swap_total, host.swap_free);
    }
}

/// The bytes that the process may use, and how many of them it has left.
#[derive(Debug, PartialEq, Eq)]
struct Memory {
    total: u64,
    free: u64,
}

impl Memory {
    fn of_process(host: &Meminfo) -> Memory {
        let of_host = Memory {
            total: host.mem_total,
            free: host.mem_available.unwrap_or(host.mem_free),
        };

        // The cgroup's own count includes the page cache, which the kernel gives back.
        let pages = Process::myself().and_then(|process| process.statm());
        let resident_bytes = pages.map_or(0, |pages| pages.resident * procfs::page_size());

        of_host.within(cgroup::memory_limit(), resident_bytes)
    }

    fn within(self, limit: Option<u64>, resident_bytes: u64) -> Memory {
        match limit {
            Some(limit) if limit < self.total => Memory {
                total: limit,
                free: self.free.min(limit.saturating_sub(resident_bytes)),
            },
            _ => self,
        }
    }
}

/// Returns the items of a kind, ordered by type and name. The load takes a second to measure.
pub(crate) async fn collect(kind: ServerInfoType, runtime: &Runtime) -> Vec<ServerInfoItem> {
    let (mut items, wants) = (Items::default(), |it| {
        kind == it || kind == ServerInfoType::All
    });
    if wants(ServerInfoType::HardwareInfo) {
        add_processor(&mut items);
        add_disks(&mut items);
        add_interfaces(&mut items);
        if let Ok(host) = Meminfo::current() {
            let capacity = Memory::of_process(&host).total;
            items.add(("memory", "memory"), "capacity", capacity);
        }
    }
    if wants(ServerInfoType::LoadInfo) {
        add_load(&mut items, runtime).await;
    }
    if wants(ServerInfoType::SystemInfo) {
        add_kernel_settings(&mut items);
    }
    items
        .0
        .into_iter()
        .map(|((tp, name), item)| ServerInfoItem {
            tp: tp.to_owned(),
            name,
            ..item
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use runtime::Stepper;
    use test_case::test_case;

    use super::*;

    #[test_case(None, Memory { total: 100, free: 60 }; "no limit")]
    #[test_case(Some(u64::MAX), Memory { total: 100, free: 60 }; "no limit in cgroup v1")]
    #[test_case(Some(30), Memory { total: 30, free: 20 }; "limit")]
    #[test_case(Some(90), Memory { total: 90, free: 60 }; "host has less left")]
    fn memory_is_that_of_the_cgroup(limit: Option<u64>, expected: Memory) {
        let host = Memory {
            total: 100,
            free: 60,
        };

        assert_eq!(host.within(limit, 10), expected);
    }

    #[test_case(ServerInfoType::HardwareInfo, "net lo ip 127.0.0.1", "load1")]
    #[test_case(ServerInfoType::LoadInfo, "memory virtual used-percent 0.", "sysctl")]
    #[test_case(
        ServerInfoType::SystemInfo,
        "system sysctl kernel.ostype Linux",
        "cpu-arch"
    )]
    #[test_case(ServerInfoType::All, "cpu usage idle ", "tcp_fastopen_key")]
    fn each_kind_has_its_own_rows(kind: ServerInfoType, present: &str, absent: &str) {
        let stepper = Stepper::new(0);
        let runtime = stepper.runtime();
        let items = stepper.block_on(async move { collect(kind, &runtime).await });
        let rows = String::from_iter(items.iter().flat_map(|item| {
            item.pairs
                .iter()
                .map(|it| format!("{} {} {} {}\n", item.tp, item.name, it.key, it.value))
        }));
        assert!(rows.contains(present) && !rows.contains(absent), "{rows}");
    }
}
