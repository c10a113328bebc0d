//! Port allocation and network fault injection.

pub mod fault_proxy;
pub mod ports;
pub mod virtual_lan;
