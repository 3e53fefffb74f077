// Package httptransport carries the traffic of Stele's nodes over the host's HTTP server, so that a
// node needs no port of its own:
//
//	link := httptransport.Listen("a.shop:8080")
//	mux.Handle(httptransport.Path, link)
//	cfg.Listener = link
//	cfg.Dialer = httptransport.Dialer(nil)
//	cfg.Secret = secret
//
// All members of a cluster must use it. A client needs only the Dialer and its credential.
//
// Anyone who can reach the server can connect, so stele.Open and transport.NewTCP refuse the listener
// unless they have a secret, TLS or TrustNetwork.
//
// # Stopping
//
// An upgraded connection belongs to the node. The server's timeouts do not apply to it, and the
// server's Shutdown and Close neither end it nor wait for it. But peers cannot open further
// connections once the server has stopped, and may need them to take over a disposable node's data.
// So call the node's WaitToStop first, then the server's Shutdown, and then the node's Shutdown.
//
// Requests in progress can still use the node, unless it is disposable and has left the cluster. The server's
// Shutdown waits for endless responses, so close their readers first. Another order loses no record, but fails
// requests, or the handover of a partition with fewer than three replicas.
//
// The node closes its listener. To open the node again, route the path to a new one.
//
// # Proxies
//
// Envoy responds with 403 unless its upgrade_configs lists the type "websocket".
//
// After a reload, nginx and HAProxy keep their old workers while the nodes' connections are open, and members never
// close theirs. Set worker_shutdown_timeout in nginx, or hard-stop-after in HAProxy. The nodes then reconnect.
//
// # Protocol
//
// A connection begins with the opening handshake of a WebSocket (RFC 6455) over HTTP/1.1, with the
// subprotocol "stele.v1". It then carries package transport's TCP protocol, without WebSocket frames.
//
// An upgrade protocol with a name of its own would pass fewer proxies. For example,
// httputil.ReverseProxy keeps only WebSockets off its HTTP/2 connections, which cannot be upgraded.
// Frames would cost a copy of all data. Proxies that tunnel an upgraded connection do not need
// them, but a gateway that decodes WebSocket messages cannot carry this protocol.
//
// The package starts no goroutines that outlast a call.
package httptransport
