//! The wire forms of this crate's messages, which servers of other releases send and expect.
//!
//! A receiver ignores a field that it does not know, so a renamed one would fail silently in the
//! middle of an upgrade. A recording may gain fields, but must never lose or change one.

use kvproto::pdpb::StoreStats;
use protobuf::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::access_policy::{AccessReport, Offer};
use crate::extension::{Extension, LeaderPreferences, MemberHost, StoreProfile, UnreachableStores};
use crate::range_count::{Bounds, RangeCount};
use crate::store::Envelope;
use crate::store_warnings::StoreWarnings;
use crate::{DigestRequest, Floors, KeyspaceCreation, KeyspaceDefinition, PartDigests, Response};

const RECORDINGS: &str = include_str!("../testdata/messages.json");

fn recordings(name: &str) -> Vec<Value> {
    let mut all: Value = serde_json::from_str(RECORDINGS).unwrap();

    serde_json::from_value(all[name].take()).unwrap()
}

fn assert_message<T: Serialize + DeserializeOwned>(name: &str) {
    for recorded in recordings(name) {
        let message: T = serde_json::from_value(recorded.clone()).unwrap();

        assert_eq!(serde_json::to_value(message).unwrap(), recorded, "{name}");
    }
}

/// Returns a protobuf message whose only field has a JSON document.
fn carrier_of<M: Message>(field_number: u32, document: &Value) -> M {
    let mut message = M::new();

    let fields = message.mut_unknown_fields();
    fields.add_length_delimited(field_number, document.to_string().into_bytes());
    message
}

fn assert_extension<T: Extension>(name: &str) {
    for recorded in recordings(name) {
        let document = T::of(&carrier_of(20_160, &recorded)).unwrap();

        assert_eq!(serde_json::to_value(document).unwrap(), recorded, "{name}");
    }
}

#[test]
fn messages_of_private_rpcs_keep_their_form() {
    assert_message::<Envelope>("store-request");
    assert_message::<Response>("store-response");
    assert_message::<Floors>("store-floors");
    assert_message::<Offer>("access-offer");
    assert_message::<AccessReport>("access-report");
    assert_message::<KeyspaceDefinition>("keyspace-definition");
    assert_message::<KeyspaceCreation>("keyspace-creation");
    assert_message::<Bounds>("range-bounds");
    assert_message::<RangeCount>("range-count");
}

#[test]
fn documents_in_kvproto_messages_keep_their_form_and_field_number() {
    assert_extension::<StoreProfile>("store-profile");
    assert_extension::<UnreachableStores>("unreachable-stores");
    assert_extension::<LeaderPreferences>("leader-preferences");
    assert_extension::<MemberHost>("member-host");
    assert_extension::<DigestRequest>("digest-request");
    assert_extension::<PartDigests>("part-digests");

    for recorded in recordings("store-warnings") {
        let stats: StoreStats = carrier_of(20_170, &recorded);

        assert_eq!(
            serde_json::to_value(StoreWarnings::of(&stats)).unwrap(),
            recorded
        );
    }
}
