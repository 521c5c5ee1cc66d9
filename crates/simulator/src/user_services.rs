//! Services of other programs: the simulated clients send the operations of their samples.

use chinwag::{
    Service,
    encoding::erased::{ErasedService, ServiceTable},
};
use chinwag_models::{model::ServiceKind, user};
use std::sync::OnceLock;

static OPERATIONS: OnceLock<Vec<ServiceKind>> = OnceLock::new();

/// From now on, simulates the services of a program. Each run uses the operations of one model.
pub fn install(services: &[&'static ServiceTable]) -> Result<(), String> {
    let all = user::simulated_operations(services)?;
    if all.is_empty() {
        return Err(user::no_models(services));
    }
    let _ = OPERATIONS.set(all);
    Ok(())
}

/// Returns the name of the user's service, if one is simulated.
pub fn name() -> Option<&'static str> {
    OPERATIONS.get().map(|_| ErasedService::name())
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
