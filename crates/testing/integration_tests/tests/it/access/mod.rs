//! Roles on real servers: every call by every role, the keys of each request, readers and locks,
//! PD's etcd store and GC, the tools, and changes of the policy.

mod calls;
mod changes;
mod http_api;
mod java;
mod keys;
mod links;
mod locks;
mod pd;
mod site;
mod tools;
