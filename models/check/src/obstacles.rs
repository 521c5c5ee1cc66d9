//! Says why a search has given no verdict, and how to go on. `verify.rs` prints that.

use chinwag_models::{
    Checked,
    folded::Doubt,
    model::{ClusterModel, Form},
    search::Obstacle,
};

const SHRINK: &str = "\
Or search a smaller cluster of your own. Each of these saves a large factor:
  - name the replica of a request, as in `read@rm1`, because the search otherwise tries all of them
  - take away a replica, a request, or a feature
  - lower --retries, if you have any";

/// Says why a search has given up, and how to go on.
pub fn explain<S: Checked>(obstacle: Obstacle, model: &ClusterModel<S>) -> String {
    let steps_max = model.steps_max;
    let reason = match obstacle {
        Obstacle::StepLimit => format!(
            "it has reached its limit of {steps_max} steps without a violation.\n\
             If you have changed the protocol, look for a variable that grows without a limit.\n\
             To go on, raise the limit, for example with --steps-max {}.\n{SHRINK}",
            steps_max.saturating_mul(10)
        ),
        Obstacle::Memory => format!(
            "the memory is nearly full. It has reported no violation so far.\n\
             To go on, close other programs, or use a machine with more memory.\n{SHRINK}"
        ),
        Obstacle::EndlessRun => {
            "a run reaches ever new states.\nLook for a variable that grows without a limit.".into()
        }
        Obstacle::IncompleteHash => {
            "a `Hash` ignores a part of a state or of a message, so stateright skips states.\n\
             Hash all that `==` compares."
                .into()
        }
        Obstacle::Encoding => {
            let fault = model.progress.assumptions.encoding_fault.get().map_or("", String::as_str);
            return format!(
                "The search gives no verdict, because {fault}\n\
                 Over UDP and after a restart, an actor would work with other data than in this search.\n\
                 Look for `serde(skip)`, or for a `Serialize` that does not fit its `Deserialize`."
            );
        }
        Obstacle::Doubt(doubt) => return explain_doubt(doubt, model),
        Obstacle::Nondeterminism => "a handler has had different results for the same input.\n\
             Look for a random number, a clock, a `static` or the order of a `HashMap`."
            .into(),
        Obstacle::Hang => "a handler does not return.\nLook for an endless loop.".into(),
        Obstacle::Panic => "of the panic above.".into(),
    };
    format!("The search has given up, because {reason}")
}

/// Says why the folded form has given no verdict, what else the search has tried, and how to go on.
fn explain_doubt<S: Checked>(doubt: Doubt, model: &ClusterModel<S>) -> String {
    let bound = model.cluster.gossip_in_flight;
    let mut text = format!("The folded form gives no verdict, because {doubt}.\n");

    if model.form != Form::Folded {
        text += &format!(
            "A weaker search, with a bound of {bound} on the gossip in flight, has found no violation. \
             That is no pass.\n"
        );
    }
    if doubt == Doubt::TooLarge {
        text += &format!(
            "If you have changed the protocol, look for a variable that grows without a limit.\n\
             A higher --steps-max than {} may help.\n{SHRINK}",
            model.steps_max
        );
    } else if model.form == Form::Folded {
        text += "To look for a counterexample, leave out --folded.";
    } else {
        text += &format!(
            "To look further, search this cluster with --in-flight {}. For a verdict only within a bound, \
             search it with --plain.",
            bound + 1
        );
    }
    text
}
