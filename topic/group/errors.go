package group

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/groupstate"
)

var (
	// ErrNotFound reports that a group does not exist. Its outcome is Refused.
	ErrNotFound error = groupstate.ErrNotFound
	// ErrActive refuses to reset or delete a group that has members, and to join one
	// that has Kafka clients as members.
	ErrActive error = groupstate.ErrActive
	// ErrLimit refuses too many members, topics or stored offsets.
	ErrLimit error = groupstate.ErrLimit
	// ErrRevoked reports a commit for a partition that the consumer no longer owns.
	// The consumer remains usable. The outcome is Refused if nothing was committed,
	// and Unknown otherwise.
	ErrRevoked = errors.New("partition was revoked")

	errBusy   = raftlog.Refused(errors.New("group: concurrent calls of Poll or Run on one consumer"))
	errClosed = raftlog.Retry(topic.ErrClosed)
)

func invalid(field string, value any, allowed string) error {
	return &metastore.InvalidError{Field: field, Value: fmt.Sprint(value), Allowed: allowed}
}

func checkName(field, name string) error {
	if storage.ValidateName(name) != nil {
		return invalid(field, fmt.Sprintf("%.80q", name), "1 to 179 of A-Z a-z 0-9 . _ -, and neither . nor ..")
	}
	return nil
}

// unknown returns the error of a wait that ctx cut short.
func unknown(ctx context.Context, what string) error {
	return fmt.Errorf("%s: %w", what, raftlog.UnknownCause(ctx))
}

// wrap adds the operation and group to an error. It returns nil for nil.
func wrap(err error, op, group string) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("group %.179q: %s: %w", group, op, err)
}
