//! The non-blocking byte stream of a connection, with or without TLS.

use std::io::{self, ErrorKind, Read, Write};

use mio::net::TcpStream;
use rustls::ServerConnection;

use crate::tls::FarmTls;

/// An accepted socket. With TLS, reading also advances the handshake.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) tcp: TcpStream,
    tls: Option<Box<ServerConnection>>,
}

impl Stream {
    pub(crate) fn new(tcp: TcpStream, tls: Option<&FarmTls>) -> io::Result<Self> {
        let tls = tls.map(FarmTls::accept).transpose()?.map(Box::new);
        if tls.is_some() {
            // Nagle's algorithm would hold the response until the session ticket is acknowledged.
            tcp.set_nodelay(true)?;
        }
        Ok(Self { tcp, tls })
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            return self.tcp.read(buffer);
        };
        loop {
            match tls.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return result,
            }
            send_records(tls, &mut self.tcp)?;
            if tls.read_tls(&mut self.tcp)? == 0 {
                return Ok(0);
            }
            if let Err(error) = tls.process_new_packets() {
                // The connection ends even if the alert cannot be sent.
                let _ = send_records(tls, &mut self.tcp);
                return Err(io::Error::other(error));
            }
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            return self.tcp.write(bytes);
        };
        let written = tls.writer().write(bytes)?;
        match send_records(tls, &mut self.tcp) {
            // The next write or flush sends the remaining records, or reports the error.
            Err(error) if written == 0 => Err(error),
            _ => Ok(written),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.tls {
            Some(tls) => send_records(tls, &mut self.tcp),
            None => Ok(()),
        }
    }
}

fn send_records(tls: &mut ServerConnection, tcp: &mut TcpStream) -> io::Result<()> {
    while tls.wants_write() {
        tls.write_tls(tcp)?;
    }
    Ok(())
}
