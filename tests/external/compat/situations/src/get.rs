// Prints the reply to a request. It connects with a timeout, so that the standard library polls the socket.
use std::io::{copy, stdout, Result, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

fn main() -> Result<()> {
    let address = "web:80".to_socket_addrs()?.find(|each| each.is_ipv4()).unwrap();
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(10))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    copy(&mut stream, &mut stdout()).map(drop)
}
