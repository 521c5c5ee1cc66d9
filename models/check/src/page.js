// Changes to the behaviour of stateright's explorer. `proxy.rs` adds them to its page, after its own script.
{
  const START = "#/steps/0";
  const openLink = window.onhashchange;

  const notice = document.createElement("p");
  notice.className = "wrong-link";
  notice.hidden = true;
  document.querySelector("main").before(notice);

  window.onhashchange = async () => {
    const link = location.hash;

    // Stateright throws if a link names a step that does not exist, and would keep the previous step in view.
    let exists = true;
    try {
      await openLink();
    } catch {
      exists = false;
    }
    if (link !== location.hash) return;

    // Before the first step, stateright has a page without a state. Its title and the key Up lead there.
    const step = window.app.selectedStep();
    if (exists && step.prevStep === null) {
      const run = window.app.farthestStep();
      const steps = run.pathSteps().length - 2;
      location.replace(steps > 0 ? run.computeUriWithOffset(steps) : START);
      return;
    }

    const isWrong = !exists || step.isIgnored;
    document.querySelector("main").style.display = isWrong ? "none" : "";
    notice.hidden = !isWrong;
    notice.replaceChildren(
      `The link ${link} leads to no step of this model. It may belong to another model, to other options, or to ` +
        "other code, or the explorer has stopped. ",
      Object.assign(document.createElement("a"), { href: START, textContent: "Go to the start." }),
    );
  };
  window.onhashchange();
}
