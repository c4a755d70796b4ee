//! Tests of ACL users and authentication.

use kontiki_commands::command::scripts;

use super::*;

/// Builds users from `ACL SETUSER` arguments, one string per command.
fn users(version: u64, rules: &[&str]) -> Users {
    let words = |rules: &&str| {
        let mut words = rules.split(' ').map(|word| Bytes::from(word.to_owned()));
        (words.next().expect("a name"), words.collect::<Vec<_>>())
    };
    Users::from_rules(version, rules.iter().map(words).collect()).expect("rules")
}

fn answer_with_users(client: &mut Client, users: &Users) {
    let ticket = client.requests.pop().expect("a request").ticket;
    client.answer(ticket, Reply::Array(vec![Reply::Ok, Reply::Bulk(users.to_bytes())]));
}

#[test]
fn login_completes_before_later_commands() {
    let ann = users(1, &["ann on nopass +get ~a"]);
    for login in ["AUTH ann x", "HELLO 2 AUTH ann x"] {
        let mut client = Client::new();
        assert!(!client.send(login) || !client.connection.accepts());
        answer_with_users(&mut client, &ann);
        client.output();
        for (command, expected) in [
            ("SET a 1", "-NOPERM User ann has no permissions to run the 'set' command\r\n"),
            ("GET b", "-NOPERM No permissions to access a key\r\n"),
            ("GET a", ""),
        ] {
            client.send(command);
            assert_eq!(client.output(), expected, "{command}");
        }
    }
}

#[test]
fn rule_change_applies_to_open_connections() {
    let mut client = Client::new();
    client.send("AUTH ann x");
    answer_with_users(&mut client, &users(1, &["ann on nopass +ping"]));
    client.send("PING");
    assert_eq!(client.output(), "+OK\r\n+PONG\r\n");
    client.host.update_users(users(2, &["ann on nopass +echo"]), false);
    client.send("PING");
    assert!(client.output().starts_with("-NOPERM"));
    client.host.update_users(users(3, &[]), false);
    client.send("ECHO x");
    assert!(client.output().starts_with("-NOAUTH") && client.connection.is_finished());
}

#[test]
fn failed_login_keeps_the_user() {
    let mut client = Client::new();
    client.send("AUTH ann x");
    answer_with_users(&mut client, &users(1, &["ann off nopass +@all"]));
    client.send("ACL WHOAMI");
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    assert_eq!(client.output(), format!("{wrong}$7\r\ndefault\r\n"));
}

fn logged_in(rules: &str) -> Client {
    let mut client = Client::new();
    client.send("AUTH ann x");
    answer_with_users(&mut client, &users(1, &[rules]));
    assert_eq!(client.output(), "+OK\r\n");
    client
}

/// Queues `commands` with all permissions, and sends `EXEC` under `rules`.
fn exec_under(commands: &[&str], rules: &str) -> Client {
    let mut client = logged_in("ann on nopass +@all ~* &*");
    for command in ["MULTI"].iter().chain(commands) {
        client.send(command);
    }
    client.output();
    client.host.update_users(users(2, &[rules]), false);
    client.send("EXEC");
    client
}

fn submitted(client: &mut Client) -> Vec<Parsed> {
    let write = Write::decode(&client.writes()[0].command).expect("a write");
    match (&write, write.data::<scripts::ExecScripts>()) {
        (Write::Exec { commands, .. }, _) | (_, Some(scripts::ExecScripts { commands, .. })) => {
            commands.clone()
        }
        _ => panic!("{write:?}"),
    }
}

#[test]
fn exec_fails_revoked_commands() {
    let commands = ["GET secret", "SET a 1", "DEL a", "PUBLISH news x"];
    let mut client = exec_under(&commands, "ann on nopass +@all -del ~a");
    let reason = |command: &Parsed| match command {
        Parsed::Read(Read::Answer(Reply::Error(line))) => {
            String::from_utf8_lossy(line).rsplit_once("no permission to ").expect("NOPERM").1.into()
        }
        _ => String::new(),
    };
    let reasons: Vec<String> = submitted(&mut client).iter().map(reason).collect();
    let expected = [
        "touch the specified keys",
        "",
        "execute the command or subcommand",
        "access one of the channels used as arguments",
    ];
    assert_eq!(reasons, expected);
}

#[test]
fn queued_script_uses_rules_at_exec() {
    let rules = "ann on nopass +@all ~a";
    let commands = submitted(&mut exec_under(&["EVAL text 0"], rules));
    let script: &scripts::Eval = commands[0].data().expect("a script");
    let user =
        kontiki_commands::command::users::decode_script_user(script.user.as_ref().expect("a user"));
    assert_eq!(user, **users(2, &[rules]).get(b"ann").expect("a user"));
}

#[test]
fn denied_exec_ends_the_transaction() {
    for refused in ["exec", "select"] {
        let rules = format!("ann on nopass +@all ~* -{refused}");
        let mut client = exec_under(&["SELECT 1", "SET a 1"], &rules);
        let expected = format!(
            "-EXECABORT Transaction discarded because of: NOPERM User ann has no permissions to run the \
             '{refused}' command\r\n"
        );
        assert_eq!(client.output(), expected);
        assert!(client.requests.is_empty() && !client.connection.is_in_transaction());
        assert_eq!(client.connection.client.database(), 0);
    }
}

#[test]
fn login_reuses_unchanged_users() {
    let rules = "ann on nopass +@all";
    let mut client = logged_in(rules);
    let before = client.host.users();
    client.send("AUTH ann x");
    answer_with_users(&mut client, &users(1, &[rules]));
    assert_eq!(client.output(), "+OK\r\n");
    assert!(Arc::ptr_eq(&before, &client.host.users()));
}
