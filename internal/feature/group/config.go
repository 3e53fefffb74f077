package group

import "github.com/stelelog/stele/internal/feature/group/consume"

// config is a valid Config with its defaults.
type config consume.Config

func (c *config) retries() bool { return c.RetryDelay != 0 }

// persists reports whether Run is to outlast any failure that concerns one partition.
func (c *config) persists() bool { return c.retries() && (c.MaxAttempts == 0 || c.DeadLetter != "") }

// exhausted reports whether a record has had its last attempt. Without a limit it never has: it
// can be neither set aside nor skipped, and ending Run would only stop the other partitions too.
func (c *config) exhausted(f failure) bool {
	return c.MaxAttempts != 0 && (f.permanent || f.hung || f.attempts >= c.MaxAttempts)
}
