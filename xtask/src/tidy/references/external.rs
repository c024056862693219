//! Names and paths that prose may mention although the tree does not define them.

pub(super) const EXTERNAL: &[&str] = &[
    // The Go clients of TiKV and PD.
    "SetEnable1PC",
    "SetEnableAsyncCommit",
    "pdClient.UpdateServiceGCSafePoint",
    // The Java client of TiKV.
    "tikv.grpc.timeout_in_ms",
    "tikv.rawkv.read_timeout_in_ms",
    "tikv.rawkv.write_timeout_in_ms",
    // The Rust client of TiKV.
    "UndeterminedError",
    // The variables, tables and functions of TiDB.
    "CLUSTER_HARDWARE",
    "CLUSTER_LOAD",
    "CLUSTER_LOG",
    "CLUSTER_SYSTEMINFO",
    "TIKV_REGION_STATUS",
    "WEIGHT_STRING",
    "default_week_format",
    "tidb_gc_enable",
    "tidb_gc_life_time",
    // gRPC's C core.
    "grpc_server_add_channel_from_fd",
    // The schema of pprof.
    "profile.proto",
    // A field of `struct stat`.
    "st_blocks",
    // Placeholders in examples.
    "foo/tests.rs",
    "package.Outer.Inner",
];
