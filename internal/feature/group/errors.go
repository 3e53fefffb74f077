package group

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

var (
	errBusy   = raftlog.Refused(errors.New("group: concurrent calls of Poll or Run on one consumer"))
	errClosed = raftlog.Retry(topic.ErrClosed)
)

// outOfRangeAdvice follows the text of a consumer's *topic.OutOfRangeError, which every start would get again.
const outOfRangeAdvice = "to go on without the removed records, set ConsumerConfig.SkipRemoved, call SeekGroup with FromStart, " +
	"or run `stele group seek -group {group} -topic {topic} -partition {partition} -to start`"

func recordFailed(r *Record, err error) error {
	return raftlog.Unknown(&RecordError{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Err: err})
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
	return fmt.Errorf("group %.255q: %s: %w", group, op, err)
}
