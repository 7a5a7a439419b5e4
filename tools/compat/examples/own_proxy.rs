use watchfire_table::{Client, PoolServer, Tried, Try};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::open("edge")?;
    client.tick_in_background()?;
    let servers: [PoolServer; 2] = ["192.0.2.10:7001".parse()?, "192.0.2.10:7002 weight=2".parse()?];
    let pool = client.pool("shop", servers);

    // Each request does this.
    let mut tried = Tried::default();
    while let Some(server) = pool.pick(&mut tried) {
        if std::net::TcpStream::connect(server.address).is_ok() {
            // Send the request, and record the status of its response.
            pool.record(&mut tried, Try::Status(200));
            break;
        }
        pool.record(&mut tried, Try::ConnectFailed);
    }
    Ok(())
}
