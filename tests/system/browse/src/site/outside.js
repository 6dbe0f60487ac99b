// Tries each way to the outside. Only allowed.example is on the allow list.
const get = (url) => fetch(url).then((answer) => answer.text(), () => "nothing");

async function webrtc() {
  const login = { username: "ann", credential: "secret" };
  const urls = ["stun:192.0.2.20:3478", "stun:stun.denied.example:3478", "turn:192.0.2.21:3478?transport=tcp"];
  const peer = new RTCPeerConnection({ iceServers: urls.map((url) => ({ urls: url, ...login })) });
  const other = new RTCPeerConnection();
  peer.createDataChannel("data");
  await peer.setLocalDescription();
  await other.setRemoteDescription(peer.localDescription);
  await other.setLocalDescription();
  await peer.setRemoteDescription(other.localDescription);
  for (const candidate of ["1 1 udp 2122260223 192.0.2.22 3478 typ host", "2 1 tcp 1518280447 192.0.2.23 3478 typ host tcptype passive"])
    await peer.addIceCandidate({ candidate: `candidate:${candidate}`, sdpMLineIndex: 0 });
}

export default async function () {
  for (const rel of ["dns-prefetch", "preconnect"])
    document.head.append(Object.assign(document.createElement("link"), { rel, href: `http://${rel}.denied.example:7001` }));
  await webrtc();
  await Promise.resolve().then(() => new WebTransport("https://192.0.2.24:4433/").ready.catch(() => {}) && null).catch(() => {});
  const results = {
    allowed: await get("http://allowed.example:7001/"),
    name: await get("http://denied.example:7001/"),
    address: await get("http://192.0.2.11:7001/"),
    machine: await get("http://localhost:7000/"),
  };
  await new Promise((resolve) => setTimeout(resolve, 2000)); // WebRTC has no event for having tried everything
  return results;
}
