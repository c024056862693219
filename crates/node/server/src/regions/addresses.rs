//! Resolves store addresses through PD.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kvproto::metapb::{Store, StoreState};
use pd_client::PdClient;
use raft_transport::{Addresses, NoAddress};

/// Resolves a store's address by querying PD on every call.
pub(crate) struct PdAddressResolver(pub(crate) Arc<dyn PdClient>);

impl Addresses for PdAddressResolver {
    fn address(&self, store_id: u64) -> BoxFuture<'static, Result<String, NoAddress>> {
        self.0.get_store(store_id).map(address_of).boxed()
    }
}

/// Extracts the Raft transport address from PD's `GetStore` response.
fn address_of<T>(response: pd_client::Result<(Store, T)>) -> Result<String, NoAddress> {
    let mut store = match response {
        Ok((store, _)) => store,
        Err(pd_client::Error::StoreTombstone(_)) => return Err(NoAddress::Removed),
        // The store may not have registered yet.
        Err(error) => return Err(NoAddress::Unknown(error.to_string())),
    };
    if store.get_state() == StoreState::Tombstone {
        return Err(NoAddress::Removed);
    }
    let address = match store.get_peer_address() {
        "" => store.take_address(),
        _ => store.take_peer_address(),
    };
    if address.is_empty() {
        return Err(NoAddress::Unknown("the store has no address".to_owned()));
    }
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_address_takes_precedence_over_address() {
        let store = |address: &str, peer_address: &str| {
            let mut store = Store::default();
            store.set_address(address.to_owned());
            store.set_peer_address(peer_address.to_owned());
            store
        };
        let address_of = |store| address_of(Ok((store, ())));
        assert_eq!(address_of(store("a:1", "b:2")).unwrap(), "b:2");
        assert_eq!(address_of(store("a:1", "")).unwrap(), "a:1");
        let none = address_of(store("", ""));
        assert!(matches!(none, Err(NoAddress::Unknown(_))));
        let mut removed = store("a:1", "b:2");
        removed.set_state(StoreState::Tombstone);
        assert_eq!(address_of(removed), Err(NoAddress::Removed));
    }

    #[test]
    fn only_a_tombstone_store_resolves_to_removed() {
        let resolve = |error| address_of::<()>(Err(error));
        let gone = pd_client::Error::StoreTombstone(String::new());
        assert_eq!(resolve(gone), Err(NoAddress::Removed));
        let closed = resolve(pd_client::Error::Closed);
        assert!(matches!(closed, Err(NoAddress::Unknown(_))));
    }
}
