//! Encrypts a connection to MySQL with our check of certificates.
//!
//! The library takes no other check than its own, which always trusts the public authorities. So it
//! talks to a Unix socket in a private folder, and a thread passes its packets on. The request for
//! encryption is one packet more, which shifts the numbers of the login's packets.

use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use mysql::consts::CapabilityFlags;
use mysql::{Conn, DriverError, Error, Opts, OptsBuilder};
use nix::sys::socket::{setsockopt, sockopt};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, split};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The length of a packet in three bytes, and its number.
const HEADER_BYTES: usize = 4;
const NUMBER: usize = 3;
/// The request for encryption is this part of the client's first packet. It has no user and no
/// password.
const REQUEST_BYTES: u8 = 32;
/// The first bytes of the packets that end a login.
const OK: u8 = 0;
const ERROR: u8 = 0xff;
/// The path of a socket has at most 107 bytes.
const FOLDER_BYTES_MAX: usize = 80;

pub fn connect(options: OptsBuilder, config: ClientConfig) -> mysql::Result<Conn> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let server = Opts::from(options.clone());
    let mut socket = runtime.block_on(open(&server))?;
    let greeting = runtime.block_on(read_packet(&mut socket))?;
    let parent =
        Some(std::env::temp_dir()).filter(|path| path.as_os_str().len() <= FOLDER_BYTES_MAX);
    let folder = tempfile::Builder::new()
        .permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700))
        .tempdir_in(parent.unwrap_or_else(|| "/tmp".into()))?;
    let path = folder.path().join("mysql");
    let listener = runtime.block_on(async { UnixListener::bind(&path) })?;

    let (failed, failure) = mpsc::channel();
    std::thread::spawn(move || {
        runtime.block_on(async {
            let Ok(mut client) = accept(listener, folder).await else {
                return;
            };
            // The library learns only that the connection has ended, so the reason is sent before
            // that.
            match encrypt(&mut client, socket, &greeting, host(&server), config).await {
                Ok(encrypted) => drop(relay(&mut client, encrypted).await),
                Err(error) => drop(failed.send(error)),
            }
        });
    });

    let connection = Conn::new(options.socket(Some(path.to_string_lossy())));
    connection.map_err(|error| match error {
        Error::MySqlError(_) => error,
        _ => failure.try_recv().unwrap_or(error),
    })
}

fn host(server: &Opts) -> String {
    server
        .get_ip_or_hostname()
        .trim_matches(['[', ']'])
        .to_owned()
}

async fn open(server: &Opts) -> mysql::Result<TcpStream> {
    let timeout = server.get_tcp_connect_timeout().unwrap_or(Duration::MAX);
    let mut socket = Err(Error::DriverError(DriverError::ConnectTimeout));
    for address in tokio::net::lookup_host((host(server), server.get_tcp_port())).await? {
        if let Ok(found) = tokio::time::timeout(timeout, TcpStream::connect(address)).await {
            socket = found.map_err(Error::from);
        }
        if socket.is_ok() {
            break;
        }
    }
    let socket = socket?;
    socket.set_nodelay(true)?;
    if let Some(idle_ms) = server.get_tcp_keepalive_time_ms() {
        setsockopt(&socket, sockopt::KeepAlive, &true).map_err(io::Error::from)?;
        setsockopt(&socket, sockopt::TcpKeepIdle, &(idle_ms / 1_000)).map_err(io::Error::from)?;
    }
    Ok(socket)
}

/// Accepts one connection, and removes the socket.
async fn accept(listener: UnixListener, _folder: TempDir) -> io::Result<UnixStream> {
    Ok(listener.accept().await?.0)
}

/// Sends the client's first packet, once the server's certificate is accepted.
async fn encrypt(
    client: &mut UnixStream,
    mut socket: TcpStream,
    greeting: &[u8],
    host: String,
    config: ClientConfig,
) -> mysql::Result<TlsStream<TcpStream>> {
    client.write_all(greeting).await?;
    let mut login = read_packet(client).await?;
    // The server's abilities follow the end of its version, the number of the connection, and 9
    // bytes for the password.
    let mut after_version = greeting[HEADER_BYTES..]
        .iter()
        .skip_while(|byte| **byte != 0);
    let flag = CapabilityFlags::CLIENT_SSL.bits().to_le_bytes()[1];
    if after_version.nth(15).is_none_or(|byte| byte & flag == 0) {
        return Err(Error::DriverError(DriverError::TlsNotSupported));
    }
    let request = login
        .get_mut(HEADER_BYTES..HEADER_BYTES + usize::from(REQUEST_BYTES))
        .ok_or(Error::DriverError(DriverError::UnexpectedPacket))?;
    request[1] |= flag;
    socket
        .write_all(&[&[REQUEST_BYTES, 0, 0, 1][..], &*request].concat())
        .await?;
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    let mut encrypted = TlsConnector::from(Arc::new(config))
        .connect(name, socket)
        .await?;
    write_packet(&mut encrypted, login, 1).await?;
    Ok(encrypted)
}

/// Passes everything on, until one side ends.
async fn relay(client: &mut UnixStream, server: TlsStream<TcpStream>) -> io::Result<u64> {
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = split(server);
    let requests = async {
        loop {
            let packet = read_packet(&mut from_client).await?;
            // Each command begins with the number 0.
            let is_command = packet[NUMBER] == 0;
            write_packet(&mut to_server, packet, i8::from(!is_command)).await?;
            if is_command {
                return copy(&mut from_client, &mut to_server).await;
            }
        }
    };
    let answers = async {
        loop {
            let packet = read_packet(&mut from_server).await?;
            let is_last = matches!(packet.get(HEADER_BYTES), Some(&(OK | ERROR)));
            write_packet(&mut to_client, packet, -1).await?;
            if is_last {
                return copy(&mut from_server, &mut to_client).await;
            }
        }
    };
    tokio::select! {
        ended = requests => ended,
        ended = answers => ended,
    }
}

/// A packet with its header.
async fn read_packet(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut packet = vec![0; HEADER_BYTES];
    from.read_exact(&mut packet).await?;
    let length = u32::from_le_bytes([packet[0], packet[1], packet[2], 0]);
    packet.resize(HEADER_BYTES + length as usize, 0);
    from.read_exact(&mut packet[HEADER_BYTES..]).await?;
    Ok(packet)
}

async fn write_packet(
    to: &mut (impl AsyncWrite + Unpin),
    mut packet: Vec<u8>,
    shift: i8,
) -> io::Result<()> {
    packet[NUMBER] = packet[NUMBER].wrapping_add_signed(shift);
    to.write_all(&packet).await?;
    to.flush().await
}
