//! A TCP proxy whose destinations can change, and whose connections can be cut.

use std::collections::VecDeque;
use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

pub(super) struct Proxy {
    pub(super) address: String,
    route: Arc<Mutex<Route>>,
}

#[derive(Default)]
struct Route {
    /// The destinations of the next connections, in turn.
    destinations: VecDeque<String>,
    clients: Vec<TcpStream>,
}

impl Proxy {
    pub(super) fn to(destination: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        let proxy = Self { address, route: Arc::default() };
        proxy.point_to(destination);
        let route = Arc::downgrade(&proxy.route);
        thread::spawn(move || {
            while let (Ok((client, _)), Some(route)) = (listener.accept(), route.upgrade()) {
                // A failure closes the client's connection.
                let _ = route.lock().unwrap().connect(client);
            }
        });
        proxy
    }

    /// Sends new connections to `destination`.
    pub(super) fn point_to(&self, destination: &str) {
        self.balance(&[destination]);
    }

    /// Sends new connections to `destinations`, round robin.
    pub(super) fn balance(&self, destinations: &[&str]) {
        self.route.lock().unwrap().destinations =
            destinations.iter().map(|&it| it.into()).collect();
    }

    /// Closes all connections, and new ones too until [`Proxy::point_to`].
    pub(super) fn cut(&self) {
        for client in std::mem::take(&mut *self.route.lock().unwrap()).clients {
            let _ = client.shutdown(Shutdown::Both);
        }
    }
}

impl Route {
    fn connect(&mut self, client: TcpStream) -> io::Result<()> {
        let Some(destination) = self.destinations.pop_front() else { return Ok(()) };
        self.destinations.push_back(destination.clone());
        let server = TcpStream::connect(destination)?;
        for (from, to) in [(&client, &server), (&server, &client)] {
            let (mut from, mut to) = (from.try_clone()?, to.try_clone()?);
            to.set_nodelay(true)?;
            thread::spawn(move || {
                let _ = io::copy(&mut from, &mut to);
                let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
            });
        }
        self.clients.push(client);
        Ok(())
    }
}
