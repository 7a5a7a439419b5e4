use super::*;

const MYSQL: Login = Login::Mysql(MysqlOptions {
    user: None,
    starttls: false,
});
const DENIED: &[u8] = b"\xff\x15\x04#28000Access denied";

fn mysql_packet(sequence: u8, payload: &[u8]) -> Vec<u8> {
    [&[payload.len() as u8, 0, 0, sequence], payload].concat()
}

fn mysql_greeting() -> Vec<u8> {
    let payload = b"\x0a8.4.0\0\x0b\0\0\0abcdefgh\0\xff\xff\xff\x02\0\xff\xdf\x15\
                    \0\0\0\0\0\0\0\0\0\0ijklmnopqrst\0caching_sha2_password\0";
    mysql_packet(0, payload)
}

/// Feeds `answers` byte by byte and then ends the stream. Returns the result and the requests.
fn run_login(login: &Login, answers: &[&[u8]]) -> (Next, Vec<Vec<u8>>) {
    let mut exchange = LoginExchange::default();
    let mut requests = Vec::new();
    let mut next = exchange.on_connected(login);
    let mut bytes = answers.concat().into_iter();
    loop {
        match next {
            Next::Send => {
                requests.push(exchange.outgoing_bytes(login.first_request(false)).to_vec());
                exchange.on_sent();
            }
            Next::More => {}
            result => return (result, requests),
        }
        next = match bytes.next() {
            Some(byte) => exchange.receive(login, &[byte]),
            None => exchange.on_eof(login),
        };
    }
}

#[test]
fn mysql_answers_a_plugin_switch_in_the_plugins_format() {
    for (plugin, response) in [
        ("mysql_native_password", &b""[..]),
        ("sha256_password", b"\0"),
        ("client_ed25519", &[0; 64]),
    ] {
        let switch = mysql_packet(2, &[b"\xfe", plugin.as_bytes(), b"\0salt"].concat());
        let (result, requests) = run_login(
            &MYSQL,
            &[&mysql_greeting(), &switch, &mysql_packet(4, DENIED)],
        );
        assert_eq!(result, PASS, "{plugin}");
        assert!(requests[0].ends_with(b"watchfire\0\x01\0caching_sha2_password\0"));
        assert_eq!(requests[1..], [mysql_packet(3, response)], "{plugin}");
    }
}

#[test]
fn mysql_quits_a_session_and_a_named_user_must_get_one() {
    let named = Login::Mysql(MysqlOptions {
        user: Some("monitor".to_owned()),
        starttls: false,
    });
    let (fast_path, ok) = (mysql_packet(2, b"\x01\x03"), mysql_packet(3, &[0; 7]));
    let (result, requests) = run_login(&named, &[&mysql_greeting(), &fast_path, &ok]);
    assert_eq!(
        (result, &requests[1..]),
        (PASS, &[mysql_packet(0, &[1])][..])
    );
    let (result, _) = run_login(&named, &[&mysql_greeting(), &mysql_packet(2, DENIED)]);
    assert_eq!(result, Next::Fail(Reason::BadContent));
}

#[test]
fn mysql_fails_if_the_server_accepts_no_session() {
    let full = b"\xff\x10\x04Too many connections";
    let prompts = mysql_packet(2, b"\x04Password:").repeat(20);
    for answers in [
        &[&mysql_packet(0, full)[..]][..],
        &[&mysql_greeting(), &mysql_packet(2, full)],
        &[&mysql_greeting(), &prompts],
        &[b"220 mail.example\r\n"],
    ] {
        assert_eq!(run_login(&MYSQL, answers).0, Next::Fail(Reason::BadContent));
    }
    let (result, _) = run_login(&MYSQL, &[&mysql_greeting()]);
    assert_eq!(result, Next::Fail(Reason::ClosedEarly));
}

#[test]
fn postgresql_passes_a_refusal_but_not_a_server_that_is_starting_or_full() {
    let error = |code: &str| [b"E\0\0\0\x13SFATAL\0C", code.as_bytes(), b"\0\0"].concat();
    let result = |answer: &[u8]| run_login(&Login::Postgres, &[b"N", answer]).0;
    assert_eq!(result(b"R\0\0\0\x0c\0\0\0\x05salt"), PASS);
    assert_eq!(result(&error("28000")), PASS);
    assert_eq!(result(&error("57P03")), Next::Fail(Reason::BadContent));
    assert_eq!(result(&error("53300")), Next::Fail(Reason::BadContent));
    let (result, requests) = run_login(&Login::Postgres, &[b"N", b"R\0\0\0\x08\0\0\0\0"]);
    assert_eq!((result, &requests[2][..]), (PASS, &b"X\0\0\0\x04"[..]));
}
