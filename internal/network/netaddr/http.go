package netaddr

// HTTP is the address of a listener on the host's HTTP server. A node recognizes that listener by
// this type, which also works if the host has wrapped the listener.
type HTTP string

// Network implements net.Addr.
func (HTTP) Network() string { return "http" }

func (a HTTP) String() string { return string(a) }
