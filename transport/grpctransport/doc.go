// Package grpctransport carries the traffic between Stele nodes over the host's
// gRPC server, so that a node needs no port of its own.
//
// It provides a listener and a dialer whose connections are bidirectional gRPC
// streams. Set them as the Listener and Dialer of a stele.Config, or of a
// transport.TCPConfig to get a transport.Transport. The server's credentials and
// stream interceptors apply to these streams as to any other.
//
// Any client that may call [Method] can act as a node. Restrict it with an
// interceptor, or set Secret or TLS in the stele.Config.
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
