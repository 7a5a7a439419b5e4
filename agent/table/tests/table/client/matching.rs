//! Tests which entry of a polled list a server finds.

use super::*;

fn create_pool(site: &Site, servers: &[&str]) -> Pool {
    let servers = servers
        .iter()
        .map(|text| text.parse::<PoolServer>().unwrap());
    site.client.pool("shop", servers)
}

#[test]
fn a_server_finds_its_target_in_any_spelling() {
    for (server, origin) in [
        ("192.0.2.1:80 host=a.test", "shop/192.0.2.1:80"),
        ("192.0.2.1:80 host=A.test.", "shop/a.test:80/192.0.2.1:80"),
        ("192.0.2.1:80 host=a.test name=web1", "shop/a.test:80"),
        ("192.0.2.1:80 host=a.test", "a.test:80/192.0.2.1:80"),
        ("192.0.2.1:80 name=A.test:80", "shop/a.test:80/192.0.2.1:80"),
        ("192.0.2.1:80 name=A.test:80", "shop/A.test:80"),
        ("[::ffff:192.0.2.1]:80", "shop/192.0.2.1:80"),
        ("[2001:DB8:0::A]:80", "shop/[2001:db8::a]:80"),
    ] {
        let mut site = Site::new();
        let pool = create_pool(&site, &[server, "192.0.2.9:80"]);
        site.agent.set("other", TestState::Up).unwrap();
        assert_eq!(count_first_tries(&pool, 2), [1, 1]);
        site.agent.set(origin, TestState::Down).unwrap();
        assert_eq!(count_first_tries(&pool, 2), [0, 2], "{server}: {origin}");
    }
}

#[test]
fn an_override_of_either_entry_of_an_only_target_applies() {
    let entries = ["shop/192.0.2.1:80", "shop/a.test:80/192.0.2.1:80"];
    for server in ["192.0.2.1:80 host=a.test", "192.0.2.1:80 name=a.test:80"] {
        for drained in 0..2 {
            let mut site = Site::new();
            site.agent
                .set(entries[drained], TestState::Draining)
                .unwrap();
            site.agent.set(entries[1 - drained], TestState::Up).unwrap();
            let status = create_pool(&site, &[server]).status(0).unwrap();
            assert_eq!(status.origin.as_deref(), Some(entries[drained]));
        }
    }
}

#[test]
fn one_address_under_two_names_is_two_servers() {
    let mut site = Site::new();
    let pool = create_pool(
        &site,
        &["192.0.2.1:80 host=a.test", "192.0.2.1:80 host=b.test"],
    );
    assert_eq!(list_tries(&pool, Try::Status(500)).len(), 2);
    (site
        .agent
        .set("shop/a.test:80/192.0.2.1:80", TestState::Down))
    .unwrap();
    (site.agent.set("shop/b.test:80/192.0.2.1:80", TestState::Up)).unwrap();
    assert_eq!(count_first_tries(&pool, 4), [0, 4]);
    assert_eq!(site.client.problem(), None);
}
