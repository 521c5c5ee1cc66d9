//! Runs the calls of `clients/scenarios.py` with the Rust client. Calls and results are lines of JSON on
//! standard input and output, in the format that `clients/rig.py` describes.

use chinwag_node::{client::ClientError, config::Config, wire::Since};
use chinwag_runtime::client::{Client, Lease, LeaseError};
use chinwag_service::store::{Item, Store, StoreAnswer, StoreQuery};
use serde_json::{Value, from_value, json};
use std::{cell::RefCell, collections::BTreeMap, error::Error, io, rc::Rc, time::Duration};
use tokio::task::{LocalSet, spawn_blocking, spawn_local};

type Failure = Box<dyn Error>;

/// A client with its leases and its local copy of the watched keys.
struct User {
    config: Config,
    client: Client<Store>,
    leases: RefCell<BTreeMap<u64, Rc<Lease>>>,
    copy: RefCell<BTreeMap<String, Item>>,
}

/// The user behind each client, lease and watch, by the number of the call that has made the object.
type Users = RefCell<BTreeMap<u64, Rc<User>>>;

fn main() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let users = Rc::new(Users::default());

    LocalSet::new().block_on(&runtime, async {
        while let Some(line) = spawn_blocking(|| io::stdin().lines().next()).await? {
            let order: Value = serde_json::from_str(&line?)?;
            let users = Rc::clone(&users);
            spawn_local(async move {
                let id = &order["id"];
                let reply = match call(&users, &order).await {
                    Ok(result) => json!({"id": id, "result": result}),
                    Err(e) => json!({"id": id, "error": class(&*e), "message": e.to_string()}),
                };
                println!("{reply}");
            });
        }
        Ok(())
    })
}

async fn call(users: &Users, order: &Value) -> Result<Value, Failure> {
    let id = order["id"].as_u64().ok_or("no id")?;
    let first = order["args"][0].clone();
    let text = first.as_str().unwrap_or_default();
    let seconds = |name: &str| order["options"][name].as_f64().map(Duration::from_secs_f64);
    if order["call"] == "connect" {
        let config = Config::read(text)?;
        let timeout = seconds("timeout").ok_or("no timeout")?;
        let client = Client::builder(&config).timeout(timeout).connect().await?;
        let user = User { config, client, leases: RefCell::default(), copy: RefCell::default() };
        users.borrow_mut().insert(id, Rc::new(user));
        return Ok(Value::Null);
    }

    let on = order["on"].as_u64().ok_or("no object")?;
    let user = Rc::clone(&users.borrow()[&on]);
    users.borrow_mut().insert(id, Rc::clone(&user));
    let User { config, client, leases, copy } = &*user;
    let lease = leases.borrow().get(&on).cloned();
    Ok(match (order["call"].as_str().ok_or("no call")?, lease) {
        ("update", None) => json!(client.update(from_value(first)?).await?.id),
        ("update", Some(lease)) => json!(lease.update(client, from_value(first)?).await?.id),
        ("query", None) => {
            if order["options"]["fresh"] == true {
                client.synchronize().await?;
            }
            let (answer, context) = client.query_with_context(from_value(first)?).await?;
            json!({"answer": answer, "context": context.to_string()})
        }
        ("pages", None) => {
            let mut next: Option<StoreQuery> = Some(from_value(first)?);
            let mut pages = Vec::new();
            while let Some(query) = next {
                let (answer, _) = client.query_with_context(query.clone()).await?;
                next = query.next_page(&answer);
                pages.push(answer);
            }
            json!(pages)
        }
        ("lock", None) => {
            let ttl = seconds("ttl").ok_or("no ttl")?;
            let lease = Lease::acquire(config, client, text, ttl, seconds("wait")).await?;
            leases.borrow_mut().insert(id, Rc::new(lease));
            Value::Null
        }
        ("fence", Some(lease)) => json!(lease.fence()),
        ("lost", Some(lease)) => json!(!lease.is_held()),
        ("release", Some(lease)) => {
            leases.borrow_mut().remove(&on);
            Rc::into_inner(lease).ok_or("the lease is in use")?.release(client).await?;
            Value::Null
        }
        ("watch", None) => {
            let prefix = from_value(order["options"]["prefix"].clone())?;
            client.subscribe(&StoreQuery::Changes(prefix), Since::Session(client.token()))?;
            Value::Null
        }
        ("subscribe", None) => {
            let query: StoreQuery = from_value(first)?;
            client.subscribe(&query, Since::Session(client.token()))?;
            Value::Null
        }
        ("next", None) => {
            let news = client.next_notification().await?.ok_or("no subscription")?;
            if let Some(StoreAnswer::Changes(changes)) = news.answer.clone() {
                changes.apply_to(&mut copy.borrow_mut());
            }
            let cursor = news.cursor.is_complete().then(|| news.cursor.to_string());
            json!({"kind": news.kind, "answer": news.answer, "cursor": cursor})
        }
        ("items", None) => json!(*copy.borrow()),
        (name, _) => return Err(format!("this object has no call {name}").into()),
    })
}

/// Returns the name that the Python client has for this error.
fn class(error: &(dyn Error + 'static)) -> &'static str {
    match (error.downcast_ref::<LeaseError>(), error.downcast_ref::<ClientError>()) {
        (Some(LeaseError::Request(cause)), _) => class(cause),
        (Some(LeaseError::Taken(_)), _) => "LockHeld",
        (Some(LeaseError::Lost(_)), _) => "LockLost",
        (Some(LeaseError::Unconfirmed(..)), _) => "ReleaseUnconfirmed",
        (Some(LeaseError::NoQuorum(_)), _) => "Unavailable",
        (_, Some(ClientError::Declined(_))) => "Declined",
        (_, Some(ClientError::Invalid(_))) => "Invalid",
        (
            _,
            Some(
                ClientError::TimedOut { .. }
                | ClientError::NoQuorum
                | ClientError::Refused(chinwag_proto::Refusal::NoQuorum),
            ),
        ) => "Unavailable",
        (_, Some(ClientError::OutcomeUnknown { .. })) => "OutcomeUnknown",
        _ => "Error",
    }
}
