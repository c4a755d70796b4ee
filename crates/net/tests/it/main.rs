//! Integration tests over loopback sockets: peer transport, authentication and TLS.

mod cluster;
mod framing;
mod garbage;
mod peers;
mod security;
mod services;
mod tls;
