//! The commands that `chinwag doctor` prints for a cluster without a quorum.
//!
//! [`RestoreAdvice`] chooses the data directory to restore, and `data/backup.rs` implements the restore.

use chinwag_node::{
    admin::{ClusterView, RestoreAdvice},
    config::Config,
};
use std::time::SystemTime;

/// Describes the problem, the best data directory, and the steps that restore it.
pub fn explain(config: &Config, view: &ClusterView, advice: &RestoreAdvice) -> String {
    let members = view.members();
    let answering = view.answering();
    let mut lines = vec![format!(
        "ordered updates, fresh reads and reconfigurations need {} of the {} members, and have only {}. \
         Start the others. If they are running, repeat this command on their machines, because they may \
         have a quorum among themselves. Only if they are lost for good, restore the cluster:",
        members.len() / 2 + 1,
        members.len(),
        answering.len()
    )];
    let Some((source, best)) = &advice.best else {
        let remedy = "No replica with intact data answers. Stop all, and run `chinwag restore` with a \
                      backup, or with the result of `chinwag salvage`";
        return format!("{}\n  {remedy}", lines[0]);
    };

    // A directory from an earlier restore must not have this suffix, or the steps would restore that one. The
    // epoch would not do, because it can recur after the restore of an old backup.
    let suffix = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().to_string();
    let address = if let Some(name) = best.configuration.name_of(best.replica) {
        lines.push(format!("The best data directory is that of {name} at {source}."));
        source
    } else {
        lines.push(format!(
            "The best data directory is that of the read replica at {source}. Stop it after the members, \
             and restore a copy of it in the place of the directory .{suffix} below. If it has no \
             --data-dir, first save it with `chinwag backup FILE --replica NUMBER`."
        ));
        view.address_of(*answering.first().unwrap_or(&members[0]))
    };
    if !advice.ahead.is_empty() {
        lines.push(format!(
            "It lacks updates of {}. To keep them, stop the clients, let the replicas reach each other, and \
             run this command again.",
            advice.ahead.join(", ")
        ));
    }

    if !config.replicas.iter().any(|listed| listed == address) {
        lines.push(format!("First add {address} to the end of `replicas`."));
    }
    lines.push(on_machines(address, &suffix));
    lines.push(in_kubernetes(address, &suffix));
    lines.join("\n  ")
}

/// Returns the steps for replicas that run directly on their machines.
///
/// Without `-T`, a second run would move the directory into the one that the first run has left.
fn on_machines(address: &str, suffix: &str) -> String {
    format!(
        "Stop the clients and all members. At {address}, with its data directory DIR:
    mv -T DIR DIR.{suffix}
    chinwag restore DIR.{suffix} --config FILE --advertise {address} --data-dir DIR --keys OPERATOR_RING
    chinwag serve --config FILE --advertise {address} --data-dir DIR --keys RING
  On each other machine:
    mv -T DIR DIR.{suffix}
    chinwag init --config FILE --join {address} --advertise HOST:PORT --data-dir DIR
    chinwag serve --config FILE --data-dir DIR --keys RING
  With systemd, replace each `serve` by: chown -R chinwag: DIR; systemctl start chinwag"
    )
}

/// Returns the steps for `packaging/kubernetes.yaml`, in which an address begins with the name of its pod.
///
/// `each` continues after an error, because a pod with an empty volume keeps exiting and runs no command. A
/// pod that was only slow would then serve while its directory is moved, so `none_serves` looks for one. It
/// tells a timeout from a failure by the status of `read`, which is then above 128.
///
/// `kubectl exec` has no timeout, and hangs if the pod's node dies meanwhile. The program `timeout` would
/// bypass an alias or function with which the operator selects the namespace, so `read -t` limits the wait.
///
/// The steps poll for the new pods, because a waiting `kubectl delete` can miss that a pod was replaced, and
/// then never ends (kubernetes/kubernetes#135562). `kubectl wait` would take an old pod for the new one,
/// because a pod that is being deleted still has the phase `Running`.
fn in_kubernetes(address: &str, suffix: &str) -> String {
    let pod =
        address.split('.').next().filter(|host| host.starts_with("chinwag-")).unwrap_or("POD");
    format!(
        "In Kubernetes:
    pods=$(kubectl get pods -l app=chinwag -o name); volume=/var/lib/chinwag
    exec_within() {{
      read -t $1 < <(kubectl exec \"${{@:2}}\" >&2 && echo) ||
        {{ code=$?; echo \"failed or timed out: ${{*:2}}\"; return $code; }}
    }}
    each() {{ for pod in $pods; do exec_within 60 $pod -- \"$@\"; done; true; }}
    await_new_pods() {{
      end=$((SECONDS + 300)); state='{{.metadata.deletionTimestamp}}{{.status.phase}}'
      for pod in $pods; do
        until kubectl get $pod -o jsonpath=$state | grep -qx Running; do
          ((SECONDS < end)) || {{ echo \"$pod was not replaced in time\"; return 1; }}
          sleep 1
        done
      done
    }}
    none_serves() {{
      for pod in $pods; do
        exec_within 60 $pod -- test ! -e $volume/paused &>/dev/null
        (($? == 1)) || {{ echo \"$pod is not paused, or does not answer\"; return 1; }}
      done
    }}
    each touch $volume/paused && kubectl delete --wait=false $pods && await_new_pods && none_serves &&
      each mv -T $volume/data $volume/data.{suffix} &&
      exec_within 600 -i {pod} -- env CHINWAG_RING=- /usr/libexec/chinwag/start.sh \
        restore $volume/data.{suffix} < OPERATOR_RING &&
      each rm -f $volume/paused
  Run these in bash. If a step fails or times out, the paused pods stay so. Remove the cause, \
  and repeat the last four lines. You can leave an empty pod that cannot start out of `pods`. Once \
  `restore` has succeeded, repeat only the last line."
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    /// Stands in for a cluster with the one pod `a`, and for the clock.
    const FAKES: &str = "
        kubectl() {
          case $* in
            'get pods'*) echo a;;
            get*) echo $POD_STATE;;
            *' test '*) test $OUTCOME = unpaused;;
            *restore*) test $OUTCOME = restored;;
            *) echo $*;;
          esac
        }
        sleep() { SECONDS=$((SECONDS + 100)); }
        exec 2>&1";

    /// Runs the steps for Kubernetes, and returns their output with the other calls of `kubectl`.
    fn run_steps(pod_state: &str, outcome: &str) -> String {
        let steps = in_kubernetes("chinwag-1.chinwag:4001", "1800000000");
        let steps = steps.replace("OPERATOR_RING", "/dev/null");
        let commands: Vec<_> = steps.lines().filter(|line| line.starts_with("    ")).collect();
        let script = format!("{FAKES}\n{}", commands.join("\n"));

        let mut shell = Command::new("bash");
        shell.env("POD_STATE", pod_state).env("OUTCOME", outcome);
        String::from_utf8(shell.args(["-c", &script]).output().unwrap().stdout).unwrap()
    }

    #[test]
    fn pods_resume_only_after_a_successful_restore() {
        for outcome in ["restored", "failed"] {
            let calls = run_steps("Running", outcome);

            assert_eq!(calls.contains(" rm -f "), outcome == "restored", "{calls}");
        }
    }

    #[test]
    fn no_directory_is_moved_while_a_pod_serves() {
        let calls = run_steps("Running", "unpaused");

        assert_eq!(calls.lines().last(), Some("a is not paused, or does not answer"), "{calls}");
    }

    #[test]
    fn steps_give_up_if_an_old_pod_stays() {
        let calls = run_steps("2027-01-05T18:00:00ZRunning", "restored");

        let expected = [
            "exec a -- touch /var/lib/chinwag/paused",
            "delete --wait=false a",
            "a was not replaced in time",
        ];
        assert_eq!(calls.lines().collect::<Vec<_>>(), expected);
    }
}
