// Package grpctransport carries the traffic between Stele nodes over the host's
// gRPC server, so that a node needs no port of its own.
//
// It provides a listener and a dialer whose connections are bidirectional gRPC
// streams. Set them as the Listener and Dialer of a stele.Config, or of a
// transport.TCPConfig to get a transport.Transport. The server's credentials and
// stream interceptors apply to these streams as to any other.
//
// Any client of the server can call [Method], so stele.Open refuses the listener unless
// Secret or TLS is set. If the server itself admits only nodes to that method, as with
// an interceptor, set TrustNetwork instead.
//
// The server's limits on the size of a message must allow 32 KiB. MaxConnectionAge needs a finite
// MaxConnectionAgeGrace, or a frozen peer can block GracefulStop for ever. Proxies in HTTPS_PROXY do not apply; to
// connect through one, pass grpc.WithContextDialer to [Dialer].
//
// # Protocol
//
//	package stele.transport.v1;
//
//	service Tunnel {
//	  rpc Connect(stream google.protobuf.BytesValue) returns (stream google.protobuf.BytesValue);
//	}
//
// The server accepts a stream by sending the header "stele-tunnel: 1". The messages
// in each direction, at most 32 KiB each, then concatenate to one connection of
// package transport's TCP protocol.
package grpctransport
