//! A starting member announces its identity and address to all others. The leader adds it to the
//! group or stores its new address; the followers only need the address to reach it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_control::encryption::Protection;
use engine_traits::KvEngine;
use futures::StreamExt as _;
use futures::channel::oneshot;
use futures::future::select;
use futures::stream::FuturesUnordered;
use kvproto::pdpb;
use runtime::{Runtime, Shutdown, Timer};

use crate::channels::Channels;
use crate::registration::{RegisterError, register};
use crate::removed::Rejection;
use crate::roster::Roster;

/// Interval between attempts to reach the other members.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// How long to wait for the other members to start.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a restarted member waits for confirmation of its membership before it serves clients.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a member keeps announcing itself to the followers after the leader has registered it.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the cluster id of the PD group at `urls`. Retries for up to [`DISCOVERY_TIMEOUT`] until
/// one of them responds.
pub(crate) async fn find_cluster(
    urls: &[String],
    channels: &Channels,
    timer: &Timer,
) -> pd::Result<u64> {
    let mut why = String::new();
    let polling = async {
        loop {
            for url in urls {
                match channels.members(url).await {
                    Ok(known) if known.get_header().get_cluster_id() != 0 => {
                        return known.get_header().get_cluster_id();
                    }
                    Ok(_) => "the response has no cluster id".clone_into(&mut why),
                    Err(error) => why = error.to_string(),
                }
            }
            timer.sleep(RETRY_INTERVAL).await;
        }
    };
    let found = timer.timeout(DISCOVERY_TIMEOUT, Box::pin(polling)).await;
    found.map_err(|_| {
        let urls = urls.join(", ");
        pd::Error::Refused(format!(
            "failed to join: no PD member responds at {urls}: {why}"
        ))
    })
}

/// The announcement of a starting member.
pub(crate) struct Announcement<E: KvEngine> {
    pub(crate) roster: Arc<Roster<E>>,
    pub(crate) channels: Arc<Channels>,
    pub(crate) me: pdpb::Member,
    pub(crate) protection: Option<Protection>,
    /// URLs of further members to contact.
    pub(crate) join: Vec<String>,
    pub(crate) runtime: Runtime,
}

type Outcome = Result<(), Rejection>;

impl<E: KvEngine> Announcement<E> {
    /// Completes when the leader has registered this member. An existing member waits only for
    /// [`CONFIRM_TIMEOUT`]; its registration continues in the background until there is a leader.
    pub(crate) async fn until_registered(self, is_joining: bool, stop: Shutdown) -> Outcome {
        let timer = self.runtime.timer.clone();
        let spawner = self.runtime.spawner.clone();
        let (sender, receiver) = oneshot::channel();
        drop(spawner.spawn(async move {
            select(Box::pin(self.announce(sender)), stop.wait()).await;
        }));
        if is_joining {
            return receiver.await.unwrap_or(Ok(()));
        }
        match timer.timeout(CONFIRM_TIMEOUT, receiver).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => Ok(()),
        }
    }

    async fn announce(&self, sender: oneshot::Sender<Outcome>) {
        let mut known_urls = BTreeSet::new();
        let mut attempts = FuturesUnordered::new();

        // A member that has joined after this one may be the leader by now.
        let outcome = loop {
            for url in self.others() {
                if known_urls.insert(url.clone()) {
                    attempts.push(async move { self.register_with_retries(&url).await });
                }
            }

            let first_outcome = self.runtime.timer.timeout(RETRY_INTERVAL, attempts.next());
            if let Ok(outcome) = first_outcome.await {
                break outcome.unwrap_or(Ok(()));
            }
        };

        if let Err(Err(reason)) = sender.send(outcome) {
            tracing::warn!(%reason, "PD group rejected this member");
        }
        let rest = Box::pin(async { while attempts.next().await.is_some() {} });
        // A member that is down now learns the address from the metadata.
        let _ = self.runtime.timer.timeout(ANNOUNCE_TIMEOUT, rest).await;
    }

    /// Completes when the leader has registered this member through the member at `url`.
    async fn register_with_retries(&self, url: &str) -> Outcome {
        let mut last = String::new();
        loop {
            match self.register(url).await {
                Ok(()) => return Ok(()),
                Err(RegisterError::Permanent(reason)) => return Err(reason),
                Err(RegisterError::Retryable(reason)) if reason != last => {
                    tracing::info!(url, reason, "waiting for other PD members");
                    last = reason;
                }
                Err(RegisterError::Retryable(_)) => {}
            }
            self.runtime.timer.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the client URLs of the other members.
    fn others(&self) -> Vec<String> {
        let members = self.roster.members().unwrap_or_default().into_iter();
        let others = members.filter(|it| it.get_member_id() != self.me.get_member_id());
        let mut urls: Vec<String> = others
            .filter_map(|it| it.get_client_urls().first().cloned())
            .chain(self.roster.hints())
            .chain(self.join.iter().cloned())
            .collect();
        urls.sort_unstable();
        urls.dedup();
        let mine = self.me.get_client_urls();
        urls.retain(|url| !mine.contains(url));
        urls
    }

    async fn register(&self, url: &str) -> Result<(), RegisterError> {
        let cluster_id = self.roster.identity.cluster_id;
        let registering = Box::pin(register(
            &self.channels,
            url,
            cluster_id,
            &self.me,
            self.protection,
        ));
        let registered = select(registering, Box::pin(self.poll_members(url))).await;
        let (registered, _) = registered.factor_first();
        registered.map(drop)
    }

    /// Polls the members' addresses, which are needed until the metadata has them: a standalone PD
    /// gets a peer URL only after the first join request.
    async fn poll_members<T>(&self, url: &str) -> T {
        loop {
            if let Ok(mut known) = self.channels.members(url).await
                && known.get_header().get_cluster_id() == self.roster.identity.cluster_id
            {
                self.roster.set_seeds(known.take_members().into());
            }
            self.runtime.timer.sleep(RETRY_INTERVAL).await;
        }
    }
}
