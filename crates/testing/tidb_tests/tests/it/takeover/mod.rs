//! `tikv-ctl take-over` and `hand-back` with three members of TiKV's PD, over this project's
//! stores.

mod interruptions;
mod site;
mod workload;
