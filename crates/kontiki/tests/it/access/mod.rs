//! Access control: what each listening socket demands, and where secrets must not appear.

mod console;
mod fixture;
mod listeners;
mod local_users;
mod peers;
mod probes;
mod secrets;
