//! The keys in the system database, which hold replicated state that is not client data.

use bytes::Bytes;

/// The key that stores all function libraries.
pub(crate) static FUNCTIONS_KEY: Bytes = Bytes::from_static(b"\xffdb\xfe\xfd\x10functions");

/// The key that stores all ACL users.
pub(crate) static USERS_KEY: Bytes = Bytes::from_static(b"\xffdb\xfe\xfd\x10users");

/// The key that stores the cluster-wide settings, in the slot of the users.
pub static SETTINGS_KEY: Bytes = Bytes::from_static(kontiki_values::layout::SETTINGS_NAME);

/// The system keys, which survive FLUSHALL.
pub static SYSTEM_KEYS: [&Bytes; 3] = [&FUNCTIONS_KEY, &USERS_KEY, &SETTINGS_KEY];
