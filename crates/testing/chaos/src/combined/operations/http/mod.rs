//! Requests to the HTTP API of a random server, as through a load balancer.
//!
//! Each response names a timestamp. The model checks the values at that timestamp, and
//! [`Exchange::check_real_time`] that it lies between the request and the response. Together that
//! is linearizability.

mod exchange;
mod keys;
mod ranges;
mod records;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use self::exchange::Exchange;
use crate::combined::layout::KeyMode;
use crate::combined::world::World;

enum Request {
    Gets,
    Writes,
    CompareAndSwap,
    Transaction,
    RangeTransaction,
    RepeatedPut,
    Counter,
    Expiry,
    List,
    Watch,
}

/// A watch and an expiry take seconds, and so are rare.
const REQUEST_WEIGHTS: [(Request, u32); 10] = [
    (Request::Gets, 8),
    (Request::Writes, 6),
    (Request::CompareAndSwap, 6),
    (Request::Transaction, 7),
    (Request::RangeTransaction, 2),
    (Request::RepeatedPut, 4),
    (Request::Counter, 2),
    (Request::Expiry, 2),
    (Request::List, 4),
    (Request::Watch, 1),
];

pub(super) async fn run(world: &World, rng: &mut StdRng) {
    let exchange = Exchange::begin(world).await;
    let table = world.client.layout.random_table(KeyMode::Txn, rng);

    let chosen = REQUEST_WEIGHTS.choose_weighted(rng, |(_, weight)| *weight);
    let (request, _) = chosen.expect("the weights are positive");

    match request {
        Request::Gets => exchange.get_several(rng).await,
        Request::Writes => exchange.write_at_once(table, rng).await,
        Request::CompareAndSwap => exchange.compare_and_swap(table.random_key(rng), rng).await,
        Request::Transaction => exchange.transact(table.random_key(rng), rng).await,
        Request::RangeTransaction => {
            exchange.take_span(&table.random_span(rng), rng).await;
        }
        Request::RepeatedPut => exchange.put_repeatedly(table.random_key(rng), rng).await,
        Request::Counter => exchange.count(rng).await,
        Request::Expiry => exchange.put_and_outlive(table.random_key(rng), rng).await,
        Request::List => {
            exchange.list(&table.random_span(rng), None, rng).await;
        }
        Request::Watch => {
            exchange.watch(&table.random_span(rng), rng).await;
        }
    }
}
