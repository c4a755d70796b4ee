//! The access rule: the credentials that each kind of caller must present, on any listener.

use std::sync::Arc;

use crate::live_security::LiveSecurity;
use crate::security::{Secret, Security};

/// The capacity in which a caller uses a listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// A node of a store, or a MapReduce worker.
    Node,
    /// A node that may still be unknown, because it is joining or has a new address.
    Newcomer,
    /// A tool that inspects or changes the cluster.
    Operator,
    /// A native client, or one that submits or inspects jobs.
    Client,
    /// A Redis client. Its certificate is checked in the handshake, and only on a TLS port.
    Redis,
    /// A viewer of the console, or of a coordinator's status pages.
    Viewer,
}

/// The kind of holder of a CA-signed certificate, in ascending order of trust.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum CertificateHolder {
    /// An application: no server can use the certificate.
    Application,
    /// A server, but no known node.
    Server,
    Node,
}

/// The tokens of which a caller must present one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Tokens {
    None,
    Password,
    Secret,
    Either,
}

/// The credentials that a listener demands of a caller. See [`LiveSecurity::demand`].
#[derive(Debug)]
pub struct Demand {
    pub(crate) security: Arc<Security>,
    role: Role,
    tokens: Tokens,
    /// The least certificate that is admitted, if one is needed.
    certificate: Option<CertificateHolder>,
}

impl LiveSecurity {
    /// Returns what a caller in `role` must present now. Every listener decides by this function.
    ///
    /// | role | token | certificate |
    /// |---|---|---|
    /// | node, newcomer | the secret; without it and without mutual TLS, the password | under mutual TLS |
    /// | operator | the secret or the password | under mutual TLS, if neither is set |
    /// | client | the password or the secret, if a password is set | |
    /// | Redis client, viewer | the password | |
    ///
    /// If client certificates are required, all but Redis clients need a certificate too.
    pub fn demand(&self, role: Role) -> Demand {
        use CertificateHolder::{Application, Node, Server};
        let security = self.now();
        let (has_secret, has_password) = (security.secret.is_some(), security.password.is_some());
        let is_mutual = security.mutual_tls().is_some();
        let if_password = |tokens| if has_password { tokens } else { Tokens::None };
        let (tokens, certificate) = match role {
            Role::Node | Role::Newcomer if has_secret => {
                (Tokens::Secret, is_mutual.then_some(Application))
            }
            Role::Node if is_mutual => (Tokens::None, Some(Node)),
            // The password replaces a known name, since it also authorizes membership changes.
            Role::Newcomer if is_mutual => (if_password(Tokens::Password), Some(Server)),
            Role::Node | Role::Newcomer if self.admits_release_0_6() => (Tokens::None, None),
            Role::Operator if has_secret || has_password => (Tokens::Either, None),
            Role::Operator => (Tokens::None, is_mutual.then_some(Application)),
            Role::Client => (if_password(Tokens::Either), None),
            Role::Node | Role::Newcomer | Role::Redis | Role::Viewer => {
                (if_password(Tokens::Password), None)
            }
        };
        let is_certified = security.tls.is_some()
            && self.requires_client_certificates()
            && match role {
                Role::Redis => false,
                Role::Viewer => true,
                // While TLS is being enabled, the gRPC port has callers without it.
                _ => !self.accepts_plaintext(),
            };
        let certificate = certificate.max(is_certified.then_some(Application));
        Demand { security, role, tokens, certificate }
    }
}

impl Demand {
    /// Returns whether the caller needs a password or a secret.
    pub fn needs_token(&self) -> bool {
        self.tokens != Tokens::None
    }

    /// Returns whether `token` is a password or a secret that the role accepts.
    pub fn accepts(&self, token: &[u8]) -> bool {
        let matches = |secret: &Option<Secret>| secret.as_ref().is_some_and(|it| it.matches(token));
        let Security { secret, password, .. } = &*self.security;
        match self.tokens {
            Tokens::None => true,
            Tokens::Password => matches(password),
            Tokens::Secret => matches(secret),
            Tokens::Either => matches(secret) | matches(password),
        }
    }

    /// Returns whether the caller needs a certificate that the CA has signed.
    pub fn needs_certificate(&self) -> bool {
        self.certificate.is_some()
    }

    /// Returns whether a caller without TLS must be on loopback.
    pub fn needs_tls_or_loopback(&self) -> bool {
        self.role == Role::Viewer && self.security.tls.is_some()
    }

    /// Returns whether the credentials suffice. There are two `tokens` during a rotation. `holder`
    /// examines the caller's certificate, if it has one.
    pub(crate) fn is_met(
        &self,
        tokens: &[Vec<u8>],
        holder: impl FnOnce() -> Option<CertificateHolder>,
    ) -> bool {
        // Don't short-circuit, so that timing does not reveal which token matched.
        let has_token = tokens.iter().fold(!self.needs_token(), |has, it| has | self.accepts(it));
        let holder = self.certificate.and_then(|_| holder());
        // A known node is no newcomer, so its certificate suffices as it does for its other calls.
        let is_known = self.certificate == Some(CertificateHolder::Server)
            && holder == Some(CertificateHolder::Node);
        (has_token || is_known) && holder >= self.certificate
    }

    /// Returns the demanded credentials in words.
    pub(crate) fn describe(&self) -> String {
        let token = match self.tokens {
            Tokens::None => None,
            Tokens::Secret => Some("the cluster secret"),
            Tokens::Either if self.role == Role::Operator => {
                Some("the cluster secret or the client password")
            }
            Tokens::Password | Tokens::Either => Some("the client password"),
        };
        let certificate = self.certificate.map(|least| match (least, self.role) {
            (CertificateHolder::Node, _) => "a certificate that is valid for a node's name",
            (_, Role::Node | Role::Newcomer) => "a node's certificate",
            _ => "a client certificate",
        });
        Vec::from_iter(token.into_iter().chain(certificate)).join(" and ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::live_security::TlsMode;
    use crate::security::{ClientCertificates, Tls};

    const GRPC_ROLES: [Role; 4] = [Role::Node, Role::Newcomer, Role::Operator, Role::Client];

    fn live(secret: Option<&str>, password: Option<&str>, tls: Option<Tls>) -> LiveSecurity {
        let (secret, password) = (secret.map(Secret::new), password.map(Secret::new));
        LiveSecurity::new(Security { secret, password, tls })
    }

    fn mutual() -> Option<Tls> {
        Some(Tls { peer_certificates: true, ..Tls::default() })
    }

    fn admitted(security: &LiveSecurity, role: Role, token: Option<&str>, cert: bool) -> bool {
        let tokens = Vec::from_iter(token.map(Vec::from));
        security.demand(role).is_met(&tokens, || cert.then_some(CertificateHolder::Node))
    }

    #[test]
    fn least_certificate_for_each_role_under_mutual_tls() {
        use CertificateHolder::{Application, Node, Server};
        let holders = [None, Some(Application), Some(Server), Some(Node)];
        // The index in `holders` of the least certificate that is admitted.
        let (none, any, server, node, never) = (0, 1, 2, 3, 4);
        let (secret, password) = (Some("secret"), Some("password"));
        // The settings, the caller's token, and the results for node, newcomer and operator.
        let table = [
            ((None, None), None, [node, server, any]),
            ((None, password), None, [node, node, never]),
            ((None, password), secret, [node, node, never]),
            ((None, password), password, [node, server, none]),
            ((secret, None), None, [never, never, never]),
            ((secret, None), secret, [any, any, none]),
            ((secret, password), None, [never, never, never]),
            ((secret, password), password, [never, never, none]),
            ((secret, password), secret, [any, any, none]),
        ];
        for ((secret, password), token, expected) in table {
            let security = live(secret, password, mutual());
            let tokens = Vec::from_iter(token.map(Vec::from));
            for (role, least) in GRPC_ROLES.into_iter().zip(expected) {
                for (index, holder) in holders.into_iter().enumerate() {
                    assert_eq!(
                        security.demand(role).is_met(&tokens, || holder),
                        index >= least,
                        "{role:?} with {token:?} and {holder:?}, under {secret:?} and {password:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn default_settings_admit_everyone() {
        for role in GRPC_ROLES {
            assert!(admitted(&live(None, None, None), role, None, false));
        }
    }

    #[test]
    fn password_does_not_replace_the_secret() {
        let security = live(Some("inner"), Some("outer"), None);
        for (role, accepts_password) in GRPC_ROLES.into_iter().zip([false, false, true, true]) {
            assert_eq!(admitted(&security, role, Some("outer"), false), accepts_password);
            assert!(admitted(&security, role, Some("inner"), false), "{role:?}");
            assert!(!admitted(&security, role, Some(""), false), "{role:?}");
            assert!(!admitted(&security, role, None, true), "{role:?}");
        }
    }

    #[test]
    fn password_alone_guards_every_role_except_against_release_0_6() {
        let password = Some(Secret::new("new").with_previous("old"));
        let security = LiveSecurity::new(Security { password, ..Security::default() });
        for role in GRPC_ROLES {
            for (token, expected) in [("new", true), ("old", true), ("", false), ("other", false)] {
                assert_eq!(admitted(&security, role, Some(token), false), expected, "{role:?}");
            }
        }
        security.admit_release_0_6(true);
        let anonymous = GRPC_ROLES.map(|role| admitted(&security, role, None, false));
        assert_eq!(anonymous, [true, true, false, false]);
    }

    #[test]
    fn required_client_certificates_apply_to_every_call_and_to_the_console() {
        let security = live(None, Some("outer"), Some(Tls::default()))
            .with_client_certificates(ClientCertificates::Required);
        for role in GRPC_ROLES.into_iter().chain([Role::Viewer]) {
            assert!(admitted(&security, role, Some("outer"), true), "{role:?}");
            assert!(!admitted(&security, role, Some("outer"), false), "{role:?}");
            assert!(!admitted(&security, role, None, true), "{role:?}");
        }
        let security = security.with_tls_mode(TlsMode::Allow);
        assert!(admitted(&security, Role::Node, Some("outer"), false));
        assert!(security.demand(Role::Viewer).needs_certificate());
    }
}
