//! Decides from the probe results what to install and which gRPC to use. It does no IO.

use std::collections::BTreeSet;

use super::probe::Found;

/// The gRPC core versions whose C interface `grpcio` 0.13 can be linked against: 29 (gRPC 1.51) to
/// 33 (gRPC 1.56, which it was written for). Within this range the structs, enums and functions
/// that it uses are the same; see docs/adr/0006-native-libraries.md.
const GRPC_CORE_FIRST: u32 = 29;
const GRPC_CORE_LAST: u32 = 33;

/// The same range by gRPC's own version, as distributions name their packages: 1.51 to 1.56.
const GRPC_MINOR_FIRST: u32 = 51;
const GRPC_MINOR_LAST: u32 = 56;

/// Where gRPC comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Grpc {
    /// The system's library, found by pkg-config.
    Linked,
    /// The sources inside `grpcio-sys`, built with cmake.
    FromSource,
}

/// A build requirement that the machine lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    Compiler,
    Make,
    PkgConfig,
    OpenSsl,
    LibClang,
    Grpc,
    Cmake,
    Ccache,
}

impl Missing {
    pub(crate) fn what(self) -> &'static str {
        match self {
            Missing::Compiler => "a C++23 compiler",
            Missing::Make => "make",
            Missing::PkgConfig => "pkg-config",
            Missing::OpenSsl => "OpenSSL's headers",
            Missing::LibClang => "libclang with headers",
            Missing::Grpc => "gRPC's headers",
            Missing::Cmake => "cmake",
            Missing::Ccache => "ccache",
        }
    }

    pub(crate) fn why(self) -> &'static str {
        match self {
            Missing::Compiler => "compiles RocksDB and the gRPC binding (GCC 16 or newer)",
            Missing::Make => "builds jemalloc",
            Missing::PkgConfig => "finds OpenSSL and gRPC",
            Missing::OpenSsl => "TLS of the gRPC connections",
            Missing::LibClang => "generates the binding to RocksDB",
            Missing::Grpc => "linking the system's gRPC saves building it, a quarter of an hour",
            Missing::Cmake => "builds gRPC, since the system has none that fits",
            Missing::Ccache => {
                "shares the C++ part of the gRPC binding between profiles (optional)"
            }
        }
    }
}

/// The native libraries that a build links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Needs {
    pub(crate) grpc: bool,
    pub(crate) rocksdb: bool,
    pub(crate) openssl: bool,
    pub(crate) jemalloc: bool,
}

impl Needs {
    pub(crate) const ALL: Needs = Needs {
        grpc: true,
        rocksdb: true,
        openssl: true,
        jemalloc: true,
    };

    /// Returns the needs of a build whose members depend directly on `crates`.
    pub(crate) fn of(crates: &BTreeSet<&str>) -> Needs {
        let grpc = crates.contains("grpcio");

        Needs {
            grpc,
            rocksdb: crates.contains("rocksdb"),
            openssl: grpc || crates.contains("openssl") || crates.contains("reqwest"),
            jemalloc: crates.contains("tikv-jemallocator"),
        }
    }

    pub(crate) fn is_pure_rust(self) -> bool {
        !(self.grpc || self.rocksdb || self.openssl || self.jemalloc)
    }
}

/// The packages to install and the gRPC to use.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) missing: Vec<Missing>,
    pub(crate) grpc: Grpc,
}

/// Decides. An installed gRPC that fits is linked; otherwise one that the distribution offers and
/// that fits is installed, if this user can; otherwise it is built from source, with cmake.
pub(crate) fn plan(found: &Found, needs: Needs) -> Plan {
    let installed = found.grpc_core.is_some_and(|core| {
        let range = GRPC_CORE_FIRST..=GRPC_CORE_LAST;
        range.contains(&core)
    });
    let offered = needs.grpc
        && found.can_install
        && found.grpc_core.is_none()
        && found.grpc_offered.is_some_and(|(major, minor)| {
            major == 1 && (GRPC_MINOR_FIRST..=GRPC_MINOR_LAST).contains(&minor)
        });
    let grpc = if installed || offered {
        Grpc::Linked
    } else {
        Grpc::FromSource
    };

    let needs_compiler = needs.grpc || needs.rocksdb;
    let builds_grpc = needs.grpc && grpc == Grpc::FromSource;
    let wanted = [
        (Missing::Compiler, needs_compiler && !found.compiler),
        (
            Missing::Make,
            (needs.jemalloc || builds_grpc) && !found.make,
        ),
        (Missing::PkgConfig, needs.openssl && !found.pkg_config),
        (Missing::OpenSsl, needs.openssl && !found.openssl),
        (Missing::LibClang, needs.rocksdb && !found.libclang),
        (Missing::Grpc, offered),
        (Missing::Cmake, builds_grpc && !found.cmake),
    ];

    let missing = wanted
        .into_iter()
        .filter_map(|(part, lacks)| lacks.then_some(part))
        .collect();
    Plan { missing, grpc }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(found: &Found) -> Plan {
        super::plan(found, Needs::ALL)
    }

    fn complete() -> Found {
        Found {
            compiler: true,
            make: true,
            pkg_config: true,
            openssl: true,
            libclang: true,
            cmake: false,
            grpc_core: Some(29),
            grpc_offered: Some((1, 51)),
            ccache: false,
            can_install: true,
        }
    }

    #[test]
    fn a_complete_machine_needs_nothing() {
        assert_eq!(
            plan(&complete()),
            Plan {
                missing: vec![],
                grpc: Grpc::Linked
            }
        );
    }

    #[test]
    fn a_bare_debian_12_gets_its_grpc_and_no_cmake() {
        let bare = Found {
            make: false,
            pkg_config: false,
            openssl: false,
            libclang: false,
            grpc_core: None,
            ..complete()
        };
        let missing = vec![
            Missing::Make,
            Missing::PkgConfig,
            Missing::OpenSsl,
            Missing::LibClang,
            Missing::Grpc,
        ];
        assert_eq!(
            plan(&bare),
            Plan {
                missing,
                grpc: Grpc::Linked
            }
        );
    }

    #[test]
    fn a_grpc_too_old_or_too_new_means_source_and_cmake() {
        for (core, offered) in [
            (None, Some((1, 30))),
            (None, None),
            (Some(10), Some((1, 30))),
        ] {
            let found = Found {
                grpc_core: core,
                grpc_offered: offered,
                ..complete()
            };
            let plan = plan(&found);
            assert_eq!(
                plan,
                Plan {
                    missing: vec![Missing::Cmake],
                    grpc: Grpc::FromSource
                }
            );
        }
        let newer = Found {
            grpc_core: Some(34),
            grpc_offered: None,
            cmake: true,
            ..complete()
        };
        assert_eq!(
            plan(&newer),
            Plan {
                missing: vec![],
                grpc: Grpc::FromSource
            }
        );
    }

    #[test]
    fn the_ends_of_the_range_are_in_it() {
        for core in [29, 33] {
            let found = Found {
                grpc_core: Some(core),
                ..complete()
            };
            assert_eq!(plan(&found).grpc, Grpc::Linked);
        }
        for core in [28, 34] {
            let found = Found {
                grpc_core: Some(core),
                ..complete()
            };
            assert_eq!(plan(&found).grpc, Grpc::FromSource);
        }
        for minor in [51, 56] {
            let found = Found {
                grpc_core: None,
                grpc_offered: Some((1, minor)),
                ..complete()
            };
            assert_eq!(plan(&found).missing, [Missing::Grpc]);
        }
        let found = Found {
            grpc_core: None,
            grpc_offered: Some((1, 57)),
            ..complete()
        };
        assert_eq!(plan(&found).grpc, Grpc::FromSource);
    }

    #[test]
    fn user_without_root_builds_grpc_although_the_distribution_offers_it() {
        let found = Found {
            can_install: false,
            grpc_core: None,
            cmake: true,
            ..complete()
        };

        let expected = Plan {
            missing: vec![],
            grpc: Grpc::FromSource,
        };
        assert_eq!(plan(&found), expected);
    }

    #[test]
    fn build_needs_only_the_tools_of_the_libraries_that_it_links() {
        let found = Found {
            openssl: false,
            libclang: false,
            grpc_core: None,
            ..complete()
        };
        let missing_for = |name| super::plan(&found, Needs::of(&BTreeSet::from([name]))).missing;

        assert_eq!(missing_for("thiserror"), []);
        assert_eq!(missing_for("rocksdb"), [Missing::LibClang]);
        assert_eq!(missing_for("grpcio"), [Missing::OpenSsl, Missing::Grpc]);

        // A gRPC that this build does not install must not be recorded as the one to link.
        let without_grpc = super::plan(&found, Needs::of(&BTreeSet::from(["rocksdb"])));
        assert_eq!(without_grpc.grpc, Grpc::FromSource);
    }

    #[test]
    fn an_old_compiler_is_named() {
        let found = Found {
            compiler: false,
            ..complete()
        };
        assert_eq!(plan(&found).missing, [Missing::Compiler]);
    }
}
