//! Keys and values in PD's etcd store, through the `MetaStorage` service.

use kvproto::{meta_storagepb, pdpb};
use txn_types::KeyRange;

use crate::bulk::no_header;
use crate::connection::Connection;
use crate::{Error, Result, RpcClient};

const KEYS_PER_PAGE: i64 = 1000;

fn header(client: &RpcClient) -> meta_storagepb::RequestHeader {
    let mut header = meta_storagepb::RequestHeader::default();
    header.set_cluster_id(client.inner.header().get_cluster_id());
    header
}

fn check(method: &'static str, header: &meta_storagepb::ResponseHeader) -> Result<()> {
    if header.get_error().get_field_type() == meta_storagepb::ErrorType::OK {
        return Ok(());
    }

    Err(Error::Refused {
        method,
        kind: pdpb::ErrorType::UNKNOWN,
        message: header.get_error().get_message().to_owned(),
    })
}

async fn get_page(
    client: &RpcClient,
    request: &meta_storagepb::GetRequest,
) -> Result<meta_storagepb::GetResponse> {
    const METHOD: &str = "MetaStorage.Get";

    let send = |to: &Connection, options| to.meta_storage.get_async_opt(request, options);
    let response = client.inner.call(METHOD, send, |_| no_header()).await?;

    check(METHOD, response.get_header())?;
    Ok(response)
}

impl RpcClient {
    /// Returns the value of a key.
    pub async fn meta_get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let mut request = meta_storagepb::GetRequest::default();
        request.set_header(header(self));
        request.set_key(key.to_vec());

        let mut response = get_page(self, &request).await?;
        Ok(response.kvs.pop().map(|pair| pair.value))
    }

    /// Returns the keys and values of a bounded range, in key order. They may come from several
    /// revisions.
    pub async fn meta_scan(&self, range: KeyRange) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut request = meta_storagepb::GetRequest::default();
        request.set_header(header(self));
        request.set_key(range.start);
        request.set_range_end(range.end);
        request.set_limit(KEYS_PER_PAGE);

        let mut pairs = Vec::new();
        loop {
            let page = get_page(self, &request).await?;

            let is_full = page.kvs.len() as i64 == KEYS_PER_PAGE;
            pairs.extend(page.kvs.into_iter().map(|pair| (pair.key, pair.value)));

            match pairs.last() {
                Some((last_key, _)) if is_full => request.set_key([&last_key[..], &[0]].concat()),
                _ => return Ok(pairs),
            }
        }
    }

    /// Sets the value of a key.
    pub async fn meta_put(&self, key: &[u8], value: Vec<u8>) -> Result<()> {
        const METHOD: &str = "MetaStorage.Put";

        let mut request = meta_storagepb::PutRequest::default();
        request.set_header(header(self));
        request.set_key(key.to_vec());
        request.set_value(value);

        let send = |to: &Connection, options| to.meta_storage.put_async_opt(&request, options);
        let response = self.inner.call(METHOD, send, |_| no_header()).await?;
        check(METHOD, response.get_header())
    }

    /// Deletes a key, if it exists. PD 8.5 cannot delete a range through this service.
    pub async fn meta_delete(&self, key: &[u8]) -> Result<()> {
        const METHOD: &str = "MetaStorage.Delete";

        let mut request = meta_storagepb::DeleteRequest::default();
        request.set_header(header(self));
        request.set_key(key.to_vec());

        let send = |to: &Connection, options| to.meta_storage.delete_async_opt(&request, options);
        let response = self.inner.call(METHOD, send, |_| no_header()).await?;
        check(METHOD, response.get_header())
    }
}
