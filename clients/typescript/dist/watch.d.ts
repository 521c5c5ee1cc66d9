import type { Session } from "./session.js";
import type { Watch, WatchSelection } from "./types.js";
export declare function startWatch(session: Session, what: WatchSelection, signal?: AbortSignal): Watch;
