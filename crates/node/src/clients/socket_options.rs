//! The TCP options of client sockets.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

/// The number of unanswered keepalive probes after which the kernel closes a connection.
const PROBES: u32 = 3;

/// The longest idle time that Linux accepts.
const KEEPALIVE_MAX: Duration = Duration::from_secs(32_767);

/// Disables Nagle's algorithm, and enables keepalive unless `keepalive` is zero. As in Redis, a
/// vanished client is detected after twice that time.
pub(crate) fn configure(socket: &impl AsFd, keepalive: Duration) -> io::Result<()> {
    let socket = SockRef::from(socket);
    socket.set_tcp_nodelay(true)?;
    if keepalive.is_zero() {
        return Ok(());
    }
    let idle = keepalive.min(KEEPALIVE_MAX);
    let interval = (idle / PROBES).max(Duration::from_secs(1));
    socket.set_tcp_keepalive(
        &TcpKeepalive::new().with_time(idle).with_interval(interval).with_retries(PROBES),
    )
}

#[cfg(test)]
mod tests {
    use socket2::{Domain, Socket, Type};

    use super::*;

    #[test]
    fn sets_keepalive_for_every_valid_setting() {
        for (seconds, expected) in
            [(0, None), (1, Some(1)), (300, Some(300)), (1 << 30, Some(32_767))]
        {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            configure(&socket, Duration::from_secs(seconds)).unwrap();
            let idle = socket.tcp_keepalive_time().unwrap().as_secs();
            assert_eq!(socket.keepalive().unwrap().then_some(idle), expected);
        }
    }
}
