// The fragment of the page's address: #SECRET, #SECRET/lock/LOCKSPACE/NAME or #SECRET/node/NAME.

export const secret = () => location.hash.slice(1).split("/")[0];
export const overviewAddress = () => `#${secret() || "/"}`;
export const lockAddress = (path) => `#${secret()}/lock/${path}`;
export const nodeAddress = (name) => `#${secret()}/node/${encodeURIComponent(name)}`;

// The path of a lock stays encoded, as its name may be any bytes. The view "lost" is that of a wrong address.
export function place() {
  const [, view = "", ...parts] = location.hash.split("/"), rest = parts.join("/"), key = `${view}/${rest}`;
  if (view === "") return { view: "overview", key };
  if (view === "lock") return { view, rest, key };
  try {
    return { view: view === "node" && rest ? view : "lost", rest: decodeURIComponent(rest), key };
  } catch {
    return { view: "lost", key };
  }
}
