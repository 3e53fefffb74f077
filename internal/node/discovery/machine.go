package discovery

import (
	"net"
	"net/netip"
	"os"
	"strings"
)

// MachineName returns the machine's name without its domain, or "" if it has none.
func MachineName() string {
	host, _ := os.Hostname() // the caller reports an empty name
	name, _, _ := strings.Cut(host, ".")
	return name
}

// MachineAddr returns the address to advertise for a listen address that is empty or has no specific host.
// The port defaults to that of join[0]. If it cannot complete listen, it returns it unchanged. It
// sends nothing, since discovery may not work yet.
func MachineAddr(listen string, join []string) string { return machineAddr(listen, join, machineIPs) }

func machineAddr(listen string, join []string, own func() []netip.Addr) string {
	var joinHost, joinPort string
	if len(join) > 0 {
		joinHost, joinPort, _ = net.SplitHostPort(join[0])
	}
	host, port, _ := net.SplitHostPort(listen)
	if listen == "" {
		port = joinPort
	}

	anyHost := host == "" || net.ParseIP(host).IsUnspecified()
	switch {
	case !anyHost || port == "":
		return listen
	case joinHost == "localhost" || net.ParseIP(joinHost).IsLoopback(): // the cluster is on this machine
		return net.JoinHostPort(joinHost, port)
	}

	if ips := oneFamily(own(), strings.Contains(joinHost, ":")); len(ips) > 0 {
		return net.JoinHostPort(ips[0].String(), port)
	}
	return listen
}

// machineIPs returns the addresses that other machines might reach, in the order of their interfaces.
func machineIPs() (ips []netip.Addr) {
	interfaces, _ := net.Interfaces() // without a result, the node asks for Config.Advertise
	for _, in := range interfaces {
		if in.Flags&net.FlagUp == 0 || in.Flags&net.FlagLoopback != 0 {
			continue
		}

		addrs, _ := in.Addrs()
		for _, addr := range addrs {
			if prefix, err := netip.ParsePrefix(addr.String()); err == nil && prefix.Addr().IsGlobalUnicast() {
				ips = append(ips, prefix.Addr())
			}
		}
	}
	return ips
}
