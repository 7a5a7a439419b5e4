//! Serves HAProxy's agent-check protocol from the table. The agent does the same on its
//! `agent_check` address, so this program is only an illustration.
//!
//! `cargo run -p watchfire-table --example agentcheck -- TABLE ADDRESS [open]`

use std::error::Error;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use watchfire_table::agentcheck::{self, AgentCheckRequest, LINE_BYTES, SentStates};
use watchfire_table::{Reader, StalePolicy, monotonic_ns};

/// The time after which a client that sends nothing is disconnected.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

#[allow(dead_code)] // The HAProxy test includes this file and calls only `serve`.
fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (table, address, when_stale) = match &args[..] {
        [table, address] => (table, address, StalePolicy::Static),
        [table, address, open] if open == "open" => (table, address, StalePolicy::Open),
        _ => return Err("usage: agentcheck TABLE ADDRESS [open]".into()),
    };
    let table = Reader::open(Path::new(table))?;
    serve(&TcpListener::bind(address)?, &table, when_stale);
    Ok(())
}

/// Serves agent-check clients from `listener` one at a time, forever.
pub(crate) fn serve(listener: &TcpListener, table: &Reader, when_stale: StalePolicy) {
    let mut sent = SentStates::default();
    for client in listener.incoming() {
        // Ignore a failed connection, because HAProxy detects the failure and retries.
        let _ = client.and_then(|client| handle_client(client, table, when_stale, &mut sent));
    }
}

fn handle_client(
    mut client: TcpStream,
    table: &Reader,
    when_stale: StalePolicy,
    sent: &mut SentStates,
) -> std::io::Result<()> {
    client.set_read_timeout(Some(READ_TIMEOUT))?;
    let mut received = [0; LINE_BYTES];
    let mut length = 0;
    loop {
        match agentcheck::question(&received[..length]) {
            AgentCheckRequest::Incomplete => {}
            AgentCheckRequest::Bad => return client.write_all(agentcheck::BAD_ANSWER.as_bytes()),
            AgentCheckRequest::Name(name) => {
                let found = table.get(name, monotonic_ns());
                return client.write_all(sent.answer(name, &found, when_stale).as_bytes());
            }
        }
        match client.read(&mut received[length..])? {
            0 => return Ok(()),
            read => length += read,
        }
    }
}
