package wire

import (
	"errors"
	"fmt"
	"strings"

	"github.com/stelelog/stele/raftlog"
)

var (
	// ErrTrimmed reports that the requested entries were removed by retention, or that the
	// requested snapshot was replaced by a newer one.
	ErrTrimmed = raftlog.Refused(errors.New("topic: the requested log data has been removed"))
	// ErrNoReplica is topic.ErrNoReplica.
	ErrNoReplica = raftlog.Retry(errors.New("topic: this node has no open replica of the partition"))
)

// WithoutOutcome wraps err so that it matches no outcome and can be given another.
func WithoutOutcome(err error) error { return withoutOutcome{err} }

type withoutOutcome struct{ err error }

func (e withoutOutcome) Error() string { return e.err.Error() }

// Is reports whether the wrapped error matches target, unless that is an outcome.
func (e withoutOutcome) Is(target error) bool {
	switch target {
	case raftlog.ErrOutcomeUnknown, raftlog.ErrRetry, raftlog.ErrRefused:
		return false
	}
	return errors.Is(e.err, target)
}

// As finds the types that the error wraps.
func (e withoutOutcome) As(target any) bool { return errors.As(e.err, target) }

// NoMetadataLeader is the reason of a call that found the metadata group without a leader.
const NoMetadataLeader = "the metadata group has no leader"

// ErrorText returns err's text for use inside another error of package topic. It refers
// to the metadata group by name instead of by number.
func ErrorText(err error) string {
	text := err.Error()
	var notLeader *raftlog.NotLeaderError
	if errors.As(err, &notLeader) && notLeader.Group == raftlog.MetadataGroup {
		reason := NoMetadataLeader
		if notLeader.Node != 0 {
			reason = fmt.Sprintf("the leader of the metadata group is node %d", notLeader.Node)
		}
		text = strings.ReplaceAll(text, notLeader.Error(), reason)
	}
	text = strings.ReplaceAll(text, "\n", "; ") // joined errors
	return strings.TrimPrefix(text, "topic: ")
}
