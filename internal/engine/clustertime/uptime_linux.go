package clustertime

import (
	"os"
	"strings"
	"time"
)

// kernelUptime returns the time since the machine's boot, or 0 if that is unknown. Setting the clock
// does not change it. A container usually sees the uptime of its host, whose clock it shares.
func kernelUptime() time.Duration {
	text, err := os.ReadFile("/proc/uptime")
	if err != nil {
		return 0
	}

	seconds, _, _ := strings.Cut(string(text), " ")
	uptime, err := time.ParseDuration(seconds + "s")
	if err != nil {
		return 0
	}
	return uptime
}
