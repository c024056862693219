//! The calls that backups and imports make to PD, beyond those of a store.

use std::time::Duration;

use grpcio::CallOption;
use kvproto::resource_manager::{ListResourceGroupsRequest, ResourceGroup};
use kvproto::{keyspacepb, metapb, pdpb};
use protobuf::Message as _;

use crate::connection::Connection;
use crate::{Error, Result, RpcClient};

/// PD waits up to 10 s for the splits.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(30);

const KEYSPACES_PER_PAGE: u32 = 1000;

/// The path of the names in a request that has none.
const GLOBAL_CONFIG_PATH: &str = "/global/config/";

impl RpcClient {
    /// Splits regions at `keys`, and spreads the new regions over the stores. Both are best effort.
    pub async fn split_and_scatter(&self, keys: Vec<Vec<u8>>) -> Result<()> {
        let mut request = pdpb::SplitAndScatterRegionsRequest::default();
        request.set_header(self.inner.header());
        request.set_split_keys(keys.into());
        let send = |to: &Connection, options: CallOption| {
            to.pd
                .split_and_scatter_regions_async_opt(&request, options.timeout(SPLIT_TIMEOUT))
        };
        let response = self.inner.call("SplitAndScatterRegions", send, |response| {
            response.get_header()
        });
        response.await.map(drop)
    }

    /// Returns the resource groups, whose settings limit backups and other background jobs.
    pub async fn resource_groups(&self) -> Result<Vec<ResourceGroup>> {
        const METHOD: &str = "ListResourceGroups";
        let request = ListResourceGroupsRequest::default();
        let send = |to: &Connection, options| {
            to.resources
                .list_resource_groups_async_opt(&request, options)
        };
        let mut response = self.inner.call(METHOD, send, |_| no_header()).await?;
        if response.has_error() {
            let mut error = pdpb::Error::default();
            error.set_field_type(pdpb::ErrorType::UNKNOWN);
            error.set_message(response.take_error().message);
            return Err(Error::from_header(METHOD, &error));
        }
        Ok(response.groups.into())
    }

    /// Returns the value of a name in PD's global configuration.
    pub async fn global_config(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let mut request = pdpb::LoadGlobalConfigRequest::default();
        request.mut_names().push(name.to_owned());
        let send = |to: &Connection, options| to.pd.load_global_config_async_opt(&request, options);
        let response = self.inner.call("LoadGlobalConfig", send, |_| no_header());
        let item = response.await?.take_items().pop();
        Ok(item
            .filter(|item| !item.has_error())
            .map(|item| item.payload))
    }

    /// Sets a name in PD's global configuration, or deletes it.
    pub async fn set_global_config(&self, name: &str, value: Option<Vec<u8>>) -> Result<()> {
        const METHOD: &str = "StoreGlobalConfig";
        let mut item = pdpb::GlobalConfigItem::default();
        item.set_name(name.to_owned());
        match value {
            Some(value) => item.set_payload(value),
            None => item.set_kind(pdpb::EventType::DELETE),
        }
        let mut request = pdpb::StoreGlobalConfigRequest::default();
        request.mut_changes().push(item);
        let send =
            |to: &Connection, options| to.pd.store_global_config_async_opt(&request, options);
        let response = self.inner.call(METHOD, send, |_| no_header()).await?;
        match response.has_error() {
            true => Err(Error::from_header(METHOD, response.get_error())),
            false => Ok(()),
        }
    }

    /// Returns all keyspaces, in the order of their ids.
    pub async fn all_keyspaces(&self) -> Result<Vec<keyspacepb::KeyspaceMeta>> {
        let mut request = keyspacepb::GetAllKeyspacesRequest::default();
        request.set_header(self.inner.header());
        request.set_limit(KEYSPACES_PER_PAGE);

        let mut keyspaces = Vec::new();
        loop {
            let send = |to: &Connection, options| {
                to.keyspace.get_all_keyspaces_async_opt(&request, options)
            };
            let call = self
                .inner
                .call("GetAllKeyspaces", send, |response| response.get_header());
            let page = call.await?.take_keyspaces();

            match page.last() {
                Some(last) => request.set_start_id(last.get_id() + 1),
                None => return Ok(keyspaces),
            }
            keyspaces.extend(page);
        }
    }

    /// Returns the names in PD's global configuration that start with `prefix`.
    pub async fn global_config_names(&self, prefix: &str) -> Result<Vec<String>> {
        let mut request = pdpb::LoadGlobalConfigRequest::default();
        request.set_config_path(format!("{GLOBAL_CONFIG_PATH}{prefix}"));

        let send = |to: &Connection, options| to.pd.load_global_config_async_opt(&request, options);
        let call = self.inner.call("LoadGlobalConfig", send, |_| no_header());
        let items = call.await?.take_items();

        let paths = items.iter().map(pdpb::GlobalConfigItem::get_name);
        let names = paths.filter_map(|path| path.strip_prefix(GLOBAL_CONFIG_PATH));
        Ok(names.map(str::to_owned).collect())
    }
}

pub(crate) fn no_header() -> &'static pdpb::ResponseHeader {
    pdpb::ResponseHeader::default_instance()
}

/// Returns whether one of `stores` may be TiKV. A store of ours appends the revision of its
/// protocol to its version, as in `8.5.5+raft.5`. One of an earlier revision has not been upgraded
/// and started yet, and counts as TiKV.
#[must_use]
pub fn may_have_tikv_store(stores: &[metapb::Store]) -> bool {
    const REVISION_MIN: u32 = 5;

    stores.iter().any(|store| {
        let suffix = store.get_version().rsplit_once("+raft.");
        let revision = suffix.and_then(|(_, revision)| revision.parse::<u32>().ok());

        revision.is_none_or(|revision| revision < REVISION_MIN)
    })
}
