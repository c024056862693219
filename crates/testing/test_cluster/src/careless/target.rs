//! The cluster as a careless client sees it: its addresses, and how to connect to them.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::{SinkExt as _, TryStreamExt as _};
use grpcio::{
    CallOption, Channel, ChannelBuilder, CompressionAlgorithms, EnvBuilder, Environment, WriteFlags,
};
use kvproto::kvrpcpb::APIVersion;
use kvproto::pdpb::{GetMembersRequest, PdClient, RequestHeader, TsoRequest};
use test_tools::tier::time_limit;

use crate::{PeakMemory, Response, TikvServer, Trust, binaries};

/// The timeout of a call. A careless request may be slow, but it must end.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// The number of bits of a timestamp's logical part.
const LOGICAL_BITS: u32 = 18;

/// The default flow control window of HTTP/2.
const WINDOW_BYTES: i32 = 64 << 10;

type Secure = Box<dyn Fn(ChannelBuilder) -> ChannelBuilder + Send + Sync>;

/// The cluster that careless clients use, and the keys that they may use in it.
pub struct Target {
    /// The address of the PD leader.
    pub pd: SocketAddr,
    /// The address of one server's HTTP API.
    pub api: Option<SocketAddr>,
    /// The API version of the stores.
    pub api_version: APIVersion,
    /// The prefix of the raw keys, as a request to a store has it.
    pub raw_prefix: Vec<u8>,
    /// The prefix of the transactional keys, as a request to a store has it.
    pub txn_prefix: Vec<u8>,
    /// The prefix of the keys in etcd, in the HTTP API and in imported files.
    pub text_prefix: String,
    trust: Option<Trust>,
    secure: Secure,
    environment: Arc<Environment>,
    ctl_peak_bytes: AtomicU64,
}

pub(super) fn call_option() -> CallOption {
    CallOption::default().timeout(time_limit(TIMEOUT))
}

impl Target {
    /// Returns a target with API V1 and without TLS.
    #[must_use]
    pub fn new(pd: SocketAddr, api: Option<SocketAddr>) -> Target {
        Target {
            pd,
            api,
            api_version: APIVersion::V1,
            raw_prefix: b"careless/raw/".to_vec(),
            txn_prefix: b"careless/txn/".to_vec(),
            text_prefix: "careless/text/".to_owned(),
            trust: None,
            secure: Box::new(|builder| builder),
            environment: Arc::new(EnvBuilder::new().cq_count(1).build()),
            ctl_peak_bytes: AtomicU64::new(0),
        }
    }

    /// Returns the target for a server that leads PD and has the HTTP API.
    #[must_use]
    pub fn of(server: &TikvServer) -> Target {
        Target::new(server.pd_address(), Some(server.api_address()))
    }

    /// Connects with TLS. `secure` adds the credentials to a gRPC channel.
    #[must_use]
    pub fn with_tls(
        mut self,
        trust: Trust,
        secure: impl Fn(ChannelBuilder) -> ChannelBuilder + Send + Sync + 'static,
    ) -> Target {
        self.trust = Some(trust);
        self.secure = Box::new(secure);
        self
    }

    pub(super) fn trust(&self) -> Option<&Trust> {
        self.trust.as_ref()
    }

    pub(super) fn api_address(&self) -> anyhow::Result<SocketAddr> {
        self.api.context("the cluster has no HTTP API")
    }

    fn channel_builder(&self) -> ChannelBuilder {
        let builder = ChannelBuilder::new(Arc::clone(&self.environment))
            // gRPC would otherwise share one connection between the channels to an address.
            .use_local_subchannel_pool(true)
            .enable_http_proxy(false)
            .max_receive_message_len(-1);

        (self.secure)(builder)
    }

    /// Returns a gRPC channel with a connection of its own.
    #[must_use]
    pub fn connect(&self, address: &str) -> Channel {
        self.channel_builder().connect(address)
    }

    /// Returns a channel that compresses its requests.
    pub(super) async fn connect_with_gzip(&self, address: &str) -> anyhow::Result<Channel> {
        let channel = self
            .channel_builder()
            .default_compression_algorithm(CompressionAlgorithms::GRPC_COMPRESS_GZIP)
            .connect(address);

        // A request that waits for the connection is compressed by gRPC's polling thread, which
        // then serves no other channel of this process for seconds.
        let is_connected = channel.wait_for_connected(TIMEOUT).await;
        anyhow::ensure!(is_connected, "failed to connect to {address}");

        Ok(channel)
    }

    /// Returns a channel whose unread responses stay in the server. By default, gRPC would widen
    /// the flow control window and buffer them in the client.
    pub(super) fn connect_with_small_window(&self, address: &str) -> Channel {
        self.channel_builder()
            .http2_bdp_probe(false)
            .stream_initial_window_size(WINDOW_BYTES)
            .connect(address)
    }

    /// Returns a new connection to the PD leader.
    #[must_use]
    pub fn connect_to_pd(&self) -> Channel {
        self.connect(&self.pd.to_string())
    }

    /// Returns a client of PD, and the header of its requests.
    pub(super) async fn pd_client(&self) -> anyhow::Result<(PdClient, RequestHeader)> {
        let pd = PdClient::new(self.connect_to_pd());

        let request = GetMembersRequest::default();
        let members = pd.get_members_async_opt(&request, call_option())?.await?;

        let mut header = RequestHeader::default();
        header.set_cluster_id(members.get_header().get_cluster_id());
        Ok((pd, header))
    }

    /// Allocates `count` consecutive timestamps, and returns the first.
    pub async fn timestamps(&self, count: usize) -> anyhow::Result<u64> {
        let (pd, header) = self.pd_client().await?;

        let mut request = TsoRequest::default();
        request.set_header(header);
        request.set_count(u32::try_from(count)?);

        let (mut requests, mut responses) = pd.tso_opt(call_option())?;
        requests.send((request, WriteFlags::default())).await?;
        let response = responses.try_next().await?;
        let response = response.context("PD has closed the TSO stream")?;
        ensure!(!response.get_header().has_error(), "{response:?}");

        // PD returns the last timestamp of the batch.
        let timestamp = response.get_timestamp();
        let last = u64::try_from((timestamp.physical << LOGICAL_BITS) + timestamp.logical)?;
        Ok(last + 1 - count as u64)
    }

    /// Sends one request to the HTTP API. Any status but 200 is an error.
    pub async fn http(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> anyhow::Result<Response> {
        let address = self.api_address()?;

        let response = match &self.trust {
            Some(trust) => {
                let request = trust.request_with_headers(address, method, path, headers, body);
                request.await?
            }
            None => crate::request(address, method, path, headers, body).await?,
        };

        ensure!(
            response.status == 200,
            "{} {}",
            response.status,
            response.body
        );
        Ok(response)
    }

    /// Runs `tikv-ctl` without TLS, and returns its standard output.
    pub async fn ctl(&self, arguments: &[&str]) -> anyhow::Result<Vec<u8>> {
        let mut command = Command::new(binaries::tikv_ctl()?);
        command.args(["--pd", &self.pd.to_string()]).args(arguments);
        command.stdin(Stdio::null());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());

        let child = command.spawn().context("start tikv-ctl")?;
        let memory = PeakMemory::watch(child.id());
        let output = tokio::task::spawn_blocking(|| child.wait_with_output()).await??;
        self.ctl_peak_bytes
            .fetch_max(memory.bytes(), Ordering::Relaxed);

        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "tikv-ctl: {stderr}");
        Ok(output.stdout)
    }

    /// Returns the peak anonymous memory of any run of `tikv-ctl` since the last call.
    pub fn take_ctl_peak_bytes(&self) -> u64 {
        self.ctl_peak_bytes.swap(0, Ordering::Relaxed)
    }
}
