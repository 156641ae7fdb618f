// Sends requests to the node. The token is stored per tab, where no other site can read it.

export const token = {
  get: () => sessionStorage.getItem("token"),
  set: (value) => sessionStorage.setItem("token", value),
  forget: () => sessionStorage.removeItem("token"),
};

export const ask = async (path, body) => (await askCluster(path, body)).answer;

// Returns the response and the nodes whose data it lacks. An error without a status means that the node did not respond.
export async function askCluster(path, body) {
  const request = { headers: { Authorization: `Bearer ${token.get()}` }, signal: AbortSignal.timeout(20000) };
  if (body !== undefined) {
    request.method = "POST";
    request.headers["Content-Type"] = "application/json";
    request.body = JSON.stringify(body);
  }
  let response, answer;
  try {
    response = await fetch(`api/${path}`, request);
    answer = await response.json();
  } catch {
    throw new Error("The node that serves this page is not responding.");
  }
  if (response.ok) return { answer, missing: response.headers.get("Missing-Nodes")?.match(/\d+/g) ?? [] };
  const sentence = `${answer.error[0].toUpperCase()}${answer.error.slice(1)}. ${answer.hint}`;
  throw Object.assign(new Error(sentence.trim()), { status: response.status });
}
