//! Increments a counter from many tasks, which share one client.
//!
//! Start a cluster with `chinwag cluster --service counter &`, then run
//! `cargo run --release -p chinwag --example client`.

use chinwag::{Client, Config, services::Counter};
use tokio::task::JoinSet;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = std::env::args().nth(1).unwrap_or("chinwag-cluster/cluster.toml".into());
    let client = Client::<Counter>::connect(&Config::read(path)?).await?;

    let mut tasks = JoinSet::new();
    for _ in 0..100 {
        let client = client.clone();
        tasks.spawn(async move { client.update(1).await });
    }
    for result in tasks.join_all().await {
        result?;
    }

    // At least 100, because a client reads the writes of its clones.
    println!("{}", client.query(()).await?);
    Ok(())
}
