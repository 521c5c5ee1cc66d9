//! Services of other programs: the simulated clients send the operations of their models.

use chinwag::command::{Services, Syntax, WithService};
use chinwag_models::{model::ServiceKind, user};
use std::sync::OnceLock;

static OPERATIONS: OnceLock<Vec<ServiceKind>> = OnceLock::new();

/// From now on, simulates the services of a program. Each run uses the operations of one model.
pub fn install<P: Services>() -> Result<(), String> {
    let mut all = Vec::new();
    for name in P::names() {
        all.extend(P::with(name, Operations).into_iter().flatten());
    }
    let all = all.into_iter().collect::<Result<Vec<_>, _>>()?;
    if all.is_empty() {
        let names = P::names().join(", ");
        return Err(format!("the service {names} has no models: list some in `Service::models`"));
    }
    let _ = OPERATIONS.set(all);
    Ok(())
}

/// Returns the operations of a model of the user's service. Numbers above the last model begin again with the
/// first.
pub fn operations(model: u64) -> Option<ServiceKind> {
    let all = OPERATIONS.get()?;
    Some(all[(model % all.len() as u64) as usize])
}

/// Returns the number of the model that has these operations.
pub fn number(serves: ServiceKind) -> usize {
    OPERATIONS.get().and_then(|all| all.iter().position(|one| *one == serves)).unwrap_or_default()
}

struct Operations;

impl WithService for Operations {
    type Output = Vec<Result<ServiceKind, String>>;

    fn run<S: Syntax>(self) -> Self::Output {
        let operations = |model| Ok(user::model(model)?.service);
        S::models().into_iter().map(operations).collect()
    }
}
