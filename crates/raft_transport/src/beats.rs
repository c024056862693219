//! How stores ask each other whether they live: on a connection of its own, so that no beat waits behind anything.
//!
//! A stream carries one beat at a time and is kept for the next: to begin and end a call costs more than its messages. A
//! unary call is such a stream that ends early, on either side.
//!
//! The original has no such call, and says so.

use std::collections::HashMap;
use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, SinkExt as _, StreamExt as _, TryStreamExt as _};
use grpcio::{
    Channel, ChannelBuilder, Client, ClientDuplexReceiver, ClientDuplexSender, DuplexSink,
    GrpcSlice, Marshaller, MessageReader, Method, MethodType, RequestStream, RpcContext, RpcStatus,
    RpcStatusCode, Service, ServiceBuilder, WriteFlags,
};
use liveness::{Answer, Beat, Liveness, NoAnswer, Ways};
use parking_lot::Mutex;
use runtime::Clock;

use crate::client::{Links, call_option};
use crate::identity::ServiceIdentity;
use crate::receiver::Addressee;

/// A store that has come back is heard of as soon.
const RECONNECT_MAX: Duration = Duration::from_millis(200);
/// After so many calls without an answer the address is looked up again.
const IN_VAIN_MAX: u32 = 20;

/// Lets messages of gRPC travel as the bytes that they are.
pub const BYTES: Marshaller<Vec<u8>> = Marshaller {
    ser: |bytes, buffer| {
        *buffer = GrpcSlice::from(bytes.as_slice());
        Ok(())
    },
    de: |mut reader: MessageReader| {
        let mut bytes = Vec::with_capacity(reader.len());
        let read = reader.read_to_end(&mut bytes);
        read.map_err(|error| grpcio::Error::Codec(error.into()))?;
        Ok(bytes)
    },
};

const BEAT: Method<Vec<u8>, Vec<u8>> = Method {
    ty: MethodType::Duplex,
    name: "/tikv_server.Liveness/Beat",
    req_mar: BYTES,
    resp_mar: BYTES,
};

/// Answers the beats of other stores of the cluster.
#[must_use]
pub fn beat_service(liveness: Arc<Liveness>, identity: ServiceIdentity, clock: Clock) -> Service {
    let addressee = Arc::new(Addressee::new(identity));
    let answer = move |ctx: RpcContext<'_>,
                       mut beats: RequestStream<Vec<u8>>,
                       mut sink: DuplexSink<Vec<u8>>| {
        let peer = ctx.peer();
        let admitted = addressee.check_stream(&peer, ctx.request_headers());
        let (addressee, liveness, clock) = (addressee.clone(), liveness.clone(), clock.clone());
        ctx.spawn(async move {
            let answering = async {
                admitted?;
                while let Some(Ok(beat)) = beats.next().await {
                    let malformed = || addressee.malformed(&peer, "this is no beat".to_owned());
                    let beat = Beat::from_bytes(&beat).ok_or_else(malformed)?;
                    let answer = liveness.heard(&beat, clock.now()).to_bytes();
                    if sink.send((answer, WriteFlags::default())).await.is_err() {
                        break;
                    }
                }
                Ok(())
            };
            // The other store may have gone.
            let _ = match answering.await {
                Ok(()) => sink.close().await,
                Err(status) => sink.fail(status).await,
            };
        });
    };
    ServiceBuilder::new()
        .add_duplex_streaming_handler(&BEAT, answer)
        .build()
}

/// A store that is asked.
struct Asked {
    channel: Channel,
    /// A stream whose last beat was answered.
    idle: Option<BeatStream>,
    in_vain: u32,
}

type BeatStream = (ClientDuplexSender<Vec<u8>>, ClientDuplexReceiver<Vec<u8>>);

/// See [`RaftClient::beats`](crate::RaftClient::beats).
pub(crate) struct Beats {
    links: Arc<Links>,
    stores: Arc<Mutex<HashMap<u64, Asked>>>,
}

impl Beats {
    pub(crate) fn new(links: Arc<Links>) -> Self {
        Beats {
            links,
            stores: Arc::default(),
        }
    }
}

impl Ways for Beats {
    fn ask(&self, store_id: u64, beat: Beat) -> BoxFuture<'static, Result<Answer, NoAnswer>> {
        let (links, stores) = (self.links.clone(), self.stores.clone());
        async move {
            let known = stores
                .lock()
                .get_mut(&store_id)
                .map(|it| (it.channel.clone(), it.idle.take()));
            let (channel, idle) = match known {
                Some(known) => known,
                None => {
                    let channel = connect(&links, store_id).await.ok_or(NoAnswer::Lost)?;
                    let asked = Asked {
                        channel: channel.clone(),
                        idle: None,
                        in_vain: 0,
                    };
                    stores.lock().insert(store_id, asked);
                    (channel, None)
                }
            };
            let asked = call(&links, channel, idle, &beat);
            let (answer, idle) = match links.runtime.timer.timeout(beat.promise, asked).await {
                Ok(Ok((answer, stream))) => (Ok(answer), Some(stream)),
                Ok(Err(why)) => (Err(why), None),
                Err(_) => (Err(NoAnswer::Lost), None),
            };
            let mut stores = stores.lock();
            if let Some(asked) = stores.get_mut(&store_id) {
                asked.idle = idle;
                asked.in_vain = if answer.is_ok() { 0 } else { asked.in_vain + 1 };
                if asked.in_vain > IN_VAIN_MAX {
                    stores.remove(&store_id);
                }
            }
            answer
        }
        .boxed()
    }
}

async fn connect(links: &Links, store_id: u64) -> Option<Channel> {
    // Whoever does not say where the store is says it later.
    let address = links.addresses.address(store_id).await.ok()?;
    let builder = ChannelBuilder::new(links.env.upgrade()?)
        // It would measure the bandwidth, with a ping for each beat.
        .http2_bdp_probe(false)
        .use_local_subchannel_pool(true)
        .initial_reconnect_backoff(RECONNECT_MAX)
        .max_reconnect_backoff(RECONNECT_MAX);
    Some(links.security.channel(builder, &address))
}

/// Asks on the stream that is there, or on a new one if that has ended.
async fn call(
    links: &Links,
    channel: Channel,
    idle: Option<BeatStream>,
    beat: &Beat,
) -> Result<(Answer, BeatStream), NoAnswer> {
    if let Some(mut stream) = idle
        && let Ok(answer) = exchange(&mut stream, beat).await
    {
        return Ok((answer, stream));
    }
    let option = call_option(links.identity, None).map_err(|_| NoAnswer::Lost)?;
    let opened = Client::new(channel).duplex_streaming(&BEAT, option);
    let mut stream = opened.map_err(|_| NoAnswer::Lost)?;
    Ok((exchange(&mut stream, beat).await?, stream))
}

async fn exchange((beats, answers): &mut BeatStream, beat: &Beat) -> Result<Answer, NoAnswer> {
    // Where that fails the answer says why.
    let _ = beats.send((beat.to_bytes(), WriteFlags::default())).await;
    match answers.try_next().await {
        Ok(answer) => answer
            .as_deref()
            .and_then(Answer::from_bytes)
            .ok_or(NoAnswer::Lost),
        Err(grpcio::Error::RpcFailure(status)) if is_unknown(&status) => Err(NoAnswer::Foreign),
        Err(_) => Err(NoAnswer::Lost),
    }
}

fn is_unknown(status: &RpcStatus) -> bool {
    status.code() == RpcStatusCode::UNIMPLEMENTED
}
