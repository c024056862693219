//! `tikv-ctl watch`: prints the events of a watch, and keeps its position in a file.
//!
//! The position is saved only after the lines up to it are flushed. So a run that is killed repeats
//! some changes in the next one, and loses none.

use std::io::{BufWriter, ErrorKind, Stdout, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use client::{Change, Error, KeySpan, Stall, TimeStamp, Watch, WatchEvent, WatchOptions};
use cluster_control::settings::settings_of;
use futures::{FutureExt as _, StreamExt as _};
use runtime::{Clock, Instant};
use serde_json::{Value, json};

use crate::commands::bulk;
use crate::commands::data::operations::connect;
use crate::connect::cluster::Cluster;
use crate::flags::watch::WatchArgs;
use crate::flags::{Style, Target};
use crate::print_notice;
use crate::text::escape::escape;
use crate::text::progress::{INTERRUPTED, Progress};
use crate::text::{key, timestamp};

const EXIT_COMPACTED: u8 = 3;
const EXIT_RESET: u8 = 4;

/// A resolved timestamp is printed and saved at most this often.
const MARK_INTERVAL: Duration = Duration::from_secs(1);
/// Ctrl-C takes effect within this time.
const INTERRUPT_CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn run(
    args: &WatchArgs,
    style: Style,
    target: &Target,
) -> anyhow::Result<ExitCode> {
    let span = span_of(args, style)?;
    let position = position_of(args, target).await?;
    if let Some(path) = &args.state {
        claim_state(path, &subject_of(args, style, target)?)?;
    }
    let options = options_of(args, position)?;
    let until = match &args.until {
        Some(time) => Some(timestamp::parse(time, target).await?),
        None => None,
    };

    let client = connect(target).await?;

    if position.is_none()
        && let Some(until) = until
        && until <= client.timestamp().await?
    {
        ensure!(
            args.snapshot,
            "--until is in the past, and the watch starts now: pass --after too"
        );
        print_notice("warning: --until is in the past, but the snapshot shows the present");
    }
    if target.keyspace.is_none() {
        warn_of_keyspaces(target).await?;
    }

    let watch = match args.raw {
        true => client.raw().watch(span, options).await,
        false => client.watch(span, options).await,
    };

    let mut printer = Printer {
        args,
        style,
        stdout: BufWriter::new(std::io::stdout()),
        clock: Clock::system(),
        start_ts: TimeStamp::zero(),
        marked_at: None,
    };
    let ended = match watch {
        Ok(watch) => printer.follow(watch, until).await,
        Err(error) => Err(error.into()),
    };

    // This waits until the watch's GC barrier is gone.
    client.close().await;
    ended.or_else(exit_code_of)
}

fn span_of(args: &WatchArgs, style: Style) -> anyhow::Result<KeySpan> {
    if let Some(text) = &args.key {
        let key = key::parse(text, style.form()).map_err(|error| anyhow!("{text}: {error}"))?;
        return Ok(KeySpan::key(key));
    }

    let range = bulk::range_of(&args.range, style)?;
    Ok(match range.end.is_empty() {
        true => KeySpan::from(range.start..),
        false => KeySpan::from(range.start..range.end),
    })
}

/// A watch that lacks its keyspace stays silent. That is no error: TiDB's keys may have none.
async fn warn_of_keyspaces(target: &Target) -> anyhow::Result<()> {
    let stores = Cluster::connect(target).await?.stores().await?;

    let has_api_v2 = |store| {
        let settings = settings_of(store);
        let version = settings.get("storage.api-version");
        version.is_some_and(|version| version == "2")
    };
    if stores.iter().any(has_api_v2) {
        print_notice(
            "warning: the cluster has API V2; to watch the keys of a keyspace, pass --keyspace",
        );
    }
    Ok(())
}

/// Returns the position at which the watch resumes, if it has one.
async fn position_of(args: &WatchArgs, target: &Target) -> anyhow::Result<Option<TimeStamp>> {
    let saved = args.state.as_deref().map(read_state).transpose()?.flatten();
    let named = match &args.after {
        Some(time) => Some(timestamp::parse(time, target).await?),
        None => None,
    };

    Ok(saved.or(named))
}

fn options_of(args: &WatchArgs, position: Option<TimeStamp>) -> anyhow::Result<WatchOptions> {
    let mut options = match position {
        Some(position) => WatchOptions::after(position),
        None if args.snapshot => WatchOptions::snapshot(),
        None => WatchOptions::now(),
    };

    if args.early {
        options = options.early();
    }
    if args.previous {
        options = options.with_previous();
    }
    if let Some((name, duration)) = args.name.as_ref().zip(args.hold) {
        options = options.hold(name, duration.0);
    }
    if let Some(size) = args.buffer {
        options = options.buffer_bytes(usize::try_from(size.0)?);
    }
    Ok(options)
}

/// Describes the watched keys.
fn subject_of(args: &WatchArgs, style: Style, target: &Target) -> anyhow::Result<Value> {
    let range = bulk::range_of(&args.range, style)?;

    Ok(json!({
        "keyspace": target.keyspace,
        "raw": args.raw,
        "key": args.key,
        "from": escape(&range.start),
        "to": escape(&range.end),
    }))
}

/// Fails if the saved position belongs to other keys. They are noted in a second file, because
/// scripts read the first as one number.
fn claim_state(path: &Path, subject: &Value) -> anyhow::Result<()> {
    let mut subject_path = path.as_os_str().to_owned();
    subject_path.push(".keys");

    let saved = std::fs::read(&subject_path).ok().filter(|_| path.exists());
    if let Some(saved) = saved.and_then(|bytes| serde_json::from_slice::<Value>(&bytes).ok()) {
        ensure!(
            saved == *subject,
            "{} has the position of other keys: {saved}",
            path.display()
        );
        return Ok(());
    }

    std::fs::write(&subject_path, subject.to_string())
        .with_context(|| format!("failed to write {}", subject_path.display()))
}

fn read_state(path: &Path) -> anyhow::Result<Option<TimeStamp>> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.with_context(|| format!("failed to read {}", path.display()))?,
    };

    let position = text.trim().parse();
    let position = position.with_context(|| format!("{} holds no timestamp", path.display()))?;
    Ok(Some(TimeStamp::new(position)))
}

fn write_state(path: &Path, position: TimeStamp) -> std::io::Result<()> {
    let directory = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    let mut file = tempfile::NamedTempFile::new_in(directory.unwrap_or(Path::new(".")))?;

    writeln!(file, "{position}")?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}

fn exit_code_of(error: anyhow::Error) -> anyhow::Result<ExitCode> {
    // The reader has closed the pipe, as `head` does.
    let io_error = error.downcast_ref::<std::io::Error>();
    if io_error.is_some_and(|error| error.kind() == ErrorKind::BrokenPipe) {
        return Ok(ExitCode::SUCCESS);
    }

    let code = match error.downcast_ref() {
        Some(Error::Compacted { .. }) => EXIT_COMPACTED,
        Some(Error::Reset { .. }) => EXIT_RESET,
        _ => return Err(error),
    };
    print_notice(&format!(
        "tikv-ctl: {error}; start again with --snapshot, and without any old --state file"
    ));
    Ok(code.into())
}

struct Printer<'a> {
    args: &'a WatchArgs,
    style: Style,
    stdout: BufWriter<Stdout>,
    clock: Clock,
    /// The position at the start, or the timestamp of the snapshot.
    start_ts: TimeStamp,
    /// When the last resolved timestamp was printed.
    marked_at: Option<Instant>,
}

impl Printer<'_> {
    async fn follow(
        &mut self,
        mut watch: Watch,
        until: Option<TimeStamp>,
    ) -> anyhow::Result<ExitCode> {
        let is_interrupted = Progress::begin(self.style)?.interrupt_flag();

        // The first line tells a script that the watch has begun.
        if let Some(position) = watch.position() {
            self.start_ts = position;
            self.mark(position)?;
        }

        let code = loop {
            if let Some((position, until)) = watch.position().zip(until)
                && position >= until
            {
                break Ok(ExitCode::SUCCESS);
            }
            if is_interrupted.load(Ordering::Relaxed) {
                break Ok(INTERRUPTED.into());
            }

            match self.next_event(&mut watch).await? {
                Some(Ok(event)) => self.print_event(event, until)?,
                Some(Err(error)) => break Err(error.into()),
                None => {}
            }
        };

        // The changes beyond `until` were not printed, but the position never goes back.
        if let Some(position) = watch.position() {
            let printed = until.map_or(position, |until| until.min(position));
            self.mark(printed.max(self.start_ts))?;
        }
        self.stdout.flush()?;
        code
    }

    /// Returns `None` if no event comes for a moment.
    async fn next_event(
        &mut self,
        watch: &mut Watch,
    ) -> anyhow::Result<Option<client::Result<WatchEvent>>> {
        if let Some(event) = watch.next().now_or_never() {
            return Ok(event);
        }

        self.stdout.flush()?;
        let event = tokio::time::timeout(INTERRUPT_CHECK_INTERVAL, watch.next()).await;
        Ok(event.ok().flatten())
    }

    fn print_event(&mut self, event: WatchEvent, until: Option<TimeStamp>) -> anyhow::Result<()> {
        let is_wanted = |ts: TimeStamp| until.is_none_or(|until| ts <= until);

        match event {
            WatchEvent::Snapshot { ts, pairs, .. } => {
                self.start_ts = ts;
                for (key, value) in pairs {
                    let key = escape(&key);
                    let value = escape(&value);

                    let text = format!("{ts}\tsnapshot\t{key}\t{value}");
                    let json = json!({"type": "snapshot", "ts": ts.to_string(), "key": key, "value": value});
                    self.print(&text, &json)?;
                }
            }
            WatchEvent::Changes {
                commit_ts, changes, ..
            } if is_wanted(commit_ts) => {
                for change in &changes {
                    self.print_change(commit_ts, change)?;
                }
            }
            WatchEvent::Resolved { ts, .. } if is_wanted(ts) => {
                let now = self.clock.now();
                let is_due = self
                    .marked_at
                    .is_none_or(|last| now >= last + MARK_INTERVAL);

                if is_due {
                    self.mark(ts)?;
                } else if self.args.hold.is_some() {
                    // The hold follows every position, and must not pass the saved one.
                    self.save(ts)?;
                }
            }
            WatchEvent::Stalled(stall) => print_notice(&describe_stall(&stall)),
            _ => {}
        }
        Ok(())
    }

    fn print_change(&mut self, commit_ts: TimeStamp, change: &Change) -> std::io::Result<()> {
        let key = escape(&change.key);
        let value = change.value.as_deref().map(escape);
        let kind = match value {
            Some(_) => "put",
            None => "delete",
        };

        let mut text = format!("{commit_ts}\t{kind}\t{key}");
        let mut json = json!({
            "type": kind,
            "ts": commit_ts.to_string(),
            "start-ts": change.start_ts.to_string(),
            "key": key,
        });

        if let Some(value) = value {
            text += &format!("\t{value}");
            json["value"] = value.into();
        }
        if let Some(previous) = change.previous.as_deref().map(escape) {
            text += &format!("\twas {previous}");
            json["previous"] = previous.into();
        }
        if let Some(seconds) = change.expires_at {
            json["expires-at"] = seconds.into();
        }
        self.print(&text, &json)
    }

    fn mark(&mut self, ts: TimeStamp) -> anyhow::Result<()> {
        let json = json!({"type": "resolved", "ts": ts.to_string()});
        self.print(&format!("{ts}\tresolved"), &json)?;
        self.marked_at = Some(self.clock.now());

        self.save(ts)
    }

    fn save(&mut self, ts: TimeStamp) -> anyhow::Result<()> {
        self.stdout.flush()?;

        if let Some(path) = &self.args.state {
            write_state(path, ts).with_context(|| format!("failed to write {}", path.display()))?;
        }
        Ok(())
    }

    fn print(&mut self, text: &str, json: &Value) -> std::io::Result<()> {
        match self.style.json {
            true => writeln!(self.stdout, "{json}"),
            false => writeln!(self.stdout, "{text}"),
        }
    }
}

fn describe_stall(stall: &Stall) -> String {
    let cause = match (stall.region_id, &stall.lock) {
        (_, Some((key, start_ts))) => {
            format!(
                "the transaction {start_ts} is open and has locked {}",
                escape(key)
            )
        }
        (Some(region_id), None) => format!("region {region_id} does not advance"),
        (None, None) => "a region has no reachable leader".to_owned(),
    };

    let position = timestamp::show(stall.position.into_inner());
    format!("warning: the watch waits at {position}: {cause}")
}
