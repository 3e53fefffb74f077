package clustertime

import (
	"encoding/binary"
	"syscall"
	"time"
)

// kernelUptime returns the time since the machine's boot, or 0 if that is unknown. Setting the clock
// does not change it, because the kernel moves kern.boottime by the same amount.
func kernelUptime() time.Duration {
	// The value is a struct timeval, whose first eight bytes are the seconds.
	timeval, err := syscall.Sysctl("kern.boottime")
	if err != nil || len(timeval) < 8 {
		return 0
	}

	seconds := int64(binary.NativeEndian.Uint64([]byte(timeval)))
	if seconds <= 0 {
		return 0
	}
	return time.Since(time.Unix(seconds, 0))
}
