package consume

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Config mirrors group.Config, which documents it.
type Config struct {
	Group          string
	Topics         []string
	Name           string
	Start          topic.Start
	SkipRemoved    bool
	SkipDeleted    bool
	AutoCommit     bool
	CommitInterval time.Duration
	MaxPollRecords int
	Concurrency    int
	RetryDelay     time.Duration
	MaxRetryDelay  time.Duration
	MaxAttempts    int
	DeadLetter     string
	ResumeOnRevoke bool
	SessionTimeout time.Duration
	RevokeTimeout  time.Duration
	IdleTimeout    time.Duration
	ProcessTimeout time.Duration
	OnRevoke       func(ctx context.Context, partitions []topic.TopicPartition, lost bool)
}

// WithDefaults returns a copy of c in which the defaults are filled in.
func (c Config) WithDefaults() Config {
	c.CommitInterval = cmp.Or(c.CommitInterval, 100*time.Millisecond)
	c.MaxPollRecords = cmp.Or(c.MaxPollRecords, 1000)
	c.SessionTimeout = cmp.Or(c.SessionTimeout, 10*time.Second)
	c.RevokeTimeout = cmp.Or(c.RevokeTimeout, 30*time.Second)
	c.Concurrency = cmp.Or(c.Concurrency, 1)
	c.Topics = slices.Clone(c.Topics)
	if c.DeadLetter != "" {
		c.MaxAttempts = cmp.Or(c.MaxAttempts, 5)
	}
	if c.RetryDelay != 0 || c.MaxRetryDelay != 0 || c.MaxAttempts != 0 {
		c.RetryDelay = cmp.Or(c.RetryDelay, time.Second)
		c.MaxRetryDelay = cmp.Or(c.MaxRetryDelay, max(c.RetryDelay, time.Minute))
	}
	return c
}

// Validate checks a result of WithDefaults.
func (c Config) Validate() error {
	return cmp.Or(
		CheckGroupName("ConsumerConfig.Group", c.Group),
		fetch.CheckTopics("ConsumerConfig.Topics", c.Topics, groupstate.MaxTopics),
		checkRange("len(ConsumerConfig.Name)", len(c.Name), 0, groupstate.MaxName),
		checkRange("ConsumerConfig.CommitInterval", c.CommitInterval, time.Millisecond, time.Hour),
		checkRange("ConsumerConfig.MaxPollRecords", c.MaxPollRecords, 1, 100_000),
		checkRange("ConsumerConfig.SessionTimeout", c.SessionTimeout, time.Second, time.Hour),
		checkRange("ConsumerConfig.RevokeTimeout", c.RevokeTimeout, 10*time.Millisecond, 24*time.Hour),
		checkRange("ConsumerConfig.Concurrency", c.Concurrency, 1, 1000),
		checkTimeout("ConsumerConfig.IdleTimeout", c.IdleTimeout, c.IdleTimeout <= 0),
		checkTimeout("ConsumerConfig.ProcessTimeout", c.ProcessTimeout, c.ProcessTimeout == 0),
		c.checkRetries(),
	)
}

func (c *Config) checkRetries() error {
	const week = 7 * 24 * time.Hour
	switch {
	case c.RetryDelay == 0:
		return nil
	case slices.Contains(c.Topics, c.DeadLetter):
		return invalid.Field("ConsumerConfig.DeadLetter", c.DeadLetter, "a topic that the consumer does not read")
	case c.DeadLetter != "" && storage.ValidateName(c.DeadLetter) != nil:
		return CheckName("ConsumerConfig.DeadLetter", c.DeadLetter)
	}
	return cmp.Or(
		checkRange("ConsumerConfig.RetryDelay", c.RetryDelay, time.Millisecond, week),
		checkRange("ConsumerConfig.MaxRetryDelay", c.MaxRetryDelay, c.RetryDelay, week),
		checkRange("ConsumerConfig.MaxAttempts", cmp.Or(c.MaxAttempts, 1), 1, 1_000_000),
	)
}

func checkTimeout(field string, d time.Duration, disabled bool) error {
	if disabled {
		return nil
	}
	return checkRange(field, d, 10*time.Millisecond, 24*time.Hour)
}

func checkRange[T cmp.Ordered](field string, v, lo, hi T) error {
	if v < lo || v > hi {
		return invalid.Field(field, v, fmt.Sprintf("%v to %v", lo, hi))
	}
	return nil
}

// CheckName returns an error unless the name in a field follows the rules for topic names.
func CheckName(field, name string) error {
	if storage.ValidateName(name) != nil {
		return invalid.Field(field, fmt.Sprintf("%.80q", name), "1 to 179 of A-Z a-z 0-9 . _ -, and neither . nor ..")
	}
	return nil
}

// CheckGroupName returns an error unless the name in a field can be that of a group.
func CheckGroupName(field, name string) error {
	if !groupstate.ValidGroupName(name) {
		return invalid.Field(field, fmt.Sprintf("%.80q", name), groupstate.GroupNameRule)
	}
	return nil
}
