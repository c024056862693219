//! `cargo xtask image`: the container image, from the Containerfile and a new Debian package.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Context as _;
use clap::{Args, ValueEnum};

use super::{Contents, Stage};
use crate::process::{find_program, run};
use crate::setup::Machine;

const CONTAINERFILE: &str = "scripts/deploy/Containerfile";

/// The name under which the chart and the Compose file look for the image.
const DEFAULT_TAG: &str = concat!("tikv-server:", env!("CARGO_PKG_VERSION"));

#[derive(Clone, Copy, ValueEnum)]
enum Engine {
    Podman,
    Docker,
}

impl Engine {
    fn program(self) -> &'static str {
        match self {
            Engine::Podman => "podman",
            Engine::Docker => "docker",
        }
    }
}

/// What to put into the image, and how to build it.
#[derive(Args)]
pub(crate) struct ImagePlan {
    #[command(flatten)]
    pub(crate) contents: Contents,
    /// The container engine [default: podman if it is installed, or else docker].
    #[arg(long)]
    engine: Option<Engine>,
    /// The name of the image.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_TAG)]
    tag: String,
    /// The base image, which must be the distribution of this machine [default: Debian 12].
    #[arg(long, value_name = "IMAGE")]
    base: Option<String>,
    /// Further flags for the engine's build, such as `-- --network=host`.
    #[arg(last = true)]
    engine_flags: Vec<String>,
}

impl ImagePlan {
    fn find_engine(&self) -> anyhow::Result<PathBuf> {
        if let Some(engine) = self.engine {
            let program = engine.program();
            return find_program(program).with_context(|| format!("{program} is not installed"));
        }

        Engine::value_variants()
            .iter()
            .find_map(|engine| find_program(engine.program()))
            .context("an image needs a container engine: install podman or docker")
    }
}

/// Builds the image, and requires that its server runs.
pub(crate) fn image(machine: &Machine, plan: &ImagePlan) -> anyhow::Result<()> {
    // Before the programs, whose build may take an hour.
    let engine = plan.find_engine()?;

    let stage = Stage::new(&machine.target_directory().join("dist"))?;
    let package = stage.build_package(machine, &plan.contents)?;
    let context = package.parent().context("a package is in a directory")?;

    let mut build = Command::new(&engine);
    build
        .args(["build", "--tag", &plan.tag, "--file"])
        .arg(machine.repo().root().join(CONTAINERFILE));
    if let Some(base) = &plan.base {
        build.arg(format!("--build-arg=BASE={base}"));
    }
    run(build.args(&plan.engine_flags).arg(context))?;

    let mut print_version = Command::new(&engine);
    print_version.args(["run", "--rm", "--network=none", &plan.tag, "--version"]);
    run(&mut print_version).context("the image was built, but its server does not run")?;

    println!("image: built {}", plan.tag);
    Ok(())
}
