//! A TCP proxy whose destination can change, and whose connections can be cut.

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
    destination: Option<String>,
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
        self.route.lock().unwrap().destination = Some(destination.to_owned());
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
        let Some(destination) = &self.destination else { return Ok(()) };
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
