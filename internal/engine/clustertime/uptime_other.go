//go:build !linux && !darwin

package clustertime

import "time"

// kernelUptime returns 0, for unknown. The uptime of Windows is of no use, because it runs on
// through a shutdown with Fast Startup.
func kernelUptime() time.Duration { return 0 }
