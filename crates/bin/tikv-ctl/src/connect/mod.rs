//! The clients with which commands reach PD and the stores.

pub(crate) mod cluster;
pub(crate) mod etcd;
pub(crate) mod pd_api;
pub(crate) mod pd_http;
pub(crate) mod rejection;
pub(crate) mod status;
pub(crate) mod survey;
