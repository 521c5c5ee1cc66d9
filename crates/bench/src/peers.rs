//! Clients for Valkey, for etcd over gRPC, and for the HTTP API of chinwag. `main.rs` chooses their requests.

use crate::Result;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
};

type Stream = BufReader<TcpStream>;

/// One client, which has one request in progress.
pub enum Peer {
    Valkey(Stream),
    Http(Stream),
    #[cfg(feature = "etcd")]
    Etcd(Box<etcd_client::KvClient>),
}

impl Peer {
    /// Connects a client. Those of etcd share the connection of the `first` one, as those of chinwag do.
    pub async fn connect(system: &str, address: &str, first: Option<&Self>) -> Result<Self> {
        let stream = async || {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Result::Ok(BufReader::new(stream))
        };
        match (system, first) {
            ("valkey", _) => Ok(Self::Valkey(stream().await?)),
            ("http", _) => Ok(Self::Http(stream().await?)),
            #[cfg(feature = "etcd")]
            ("etcd", Some(Self::Etcd(first))) => Ok(Self::Etcd(first.clone())),
            #[cfg(feature = "etcd")]
            ("etcd", _) => {
                let mut client = etcd_client::Client::connect([address], None).await?.kv_client();
                // The client connects with its first request.
                client.get("first", None).await?;
                Ok(Self::Etcd(Box::new(client)))
            }
            _ => Err(format!("this build has no client for {system}").into()),
        }
    }

    /// Reads a key. If the value `may_be_stale`, etcd does not ask a majority.
    #[cfg_attr(not(feature = "etcd"), expect(unused_variables))]
    pub async fn get(&mut self, key: &str, may_be_stale: bool) -> Result<()> {
        match self {
            Self::Valkey(stream) => call_valkey(stream, &[&["GET", key]]).await,
            Self::Http(stream) => call_http(stream, "GET", key, "").await,
            #[cfg(feature = "etcd")]
            Self::Etcd(client) => {
                let options =
                    may_be_stale.then(|| etcd_client::GetOptions::new().with_serializable());
                Ok(client.get(key, options).await.map(drop)?)
            }
        }
    }

    /// Writes keys with their values. Several of them share a pipeline or a transaction.
    pub async fn put(&mut self, entries: Vec<(String, String)>) -> Result<()> {
        match self {
            Self::Valkey(stream) => {
                let commands: Vec<_> =
                    entries.iter().map(|(key, value)| ["SET", key, value]).collect();
                call_valkey(stream, &commands.iter().map(|words| &words[..]).collect::<Vec<_>>())
                    .await
            }
            Self::Http(stream) => call_http(stream, "PUT", &entries[0].0, &entries[0].1).await,
            #[cfg(feature = "etcd")]
            Self::Etcd(client) => {
                use etcd_client::{Txn, TxnOp};
                if let [(key, value)] = &entries[..] {
                    return Ok(client.put(key.as_str(), value.as_str(), None).await.map(drop)?);
                }
                let puts = entries.into_iter().map(|(key, value)| TxnOp::put(key, value, None));
                Ok(client.txn(Txn::new().and_then(puts.collect::<Vec<_>>())).await.map(drop)?)
            }
        }
    }
}

async fn call_valkey(stream: &mut Stream, commands: &[&[&str]]) -> Result<()> {
    let mut request = String::new();
    for words in commands {
        request += &format!("*{}\r\n", words.len());
        request.extend(words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())));
    }
    stream.write_all(request.as_bytes()).await?;
    for _ in commands {
        let line = read_line(stream).await?;
        if line.starts_with('-') {
            return Err(format!("Valkey replied {line}").into());
        }
        if let Some(Ok(bytes)) = line.strip_prefix('$').map(str::parse::<usize>) {
            stream.read_exact(&mut vec![0; bytes + 2]).await?;
        }
    }
    Ok(())
}

async fn call_http(stream: &mut Stream, method: &str, key: &str, body: &str) -> Result<()> {
    let head = format!(
        "{method} /v1/kv/{key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}",
        body.len()
    );
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
    let mut line = read_line(stream).await?;
    if !line.contains(" 200") {
        return Err(format!("the server responded {line}").into());
    }
    let mut bytes = 0;
    while !line.is_empty() {
        line = read_line(stream).await?;
        if let Some(length) = line.strip_prefix("content-length: ") {
            bytes = length.parse()?;
        }
    }
    stream.read_exact(&mut vec![0; bytes]).await?;
    Ok(())
}

async fn read_line(stream: &mut Stream) -> Result<String> {
    let mut line = String::new();
    if stream.read_line(&mut line).await? == 0 {
        return Err("the server closed the connection".into());
    }
    line.truncate(line.trim_end().len());
    Ok(line)
}
