package wire

import (
	"errors"
	"fmt"
	"strings"

	"github.com/stelelog/stele/raftlog"
)

var (
	// ErrLetGo answers a replica that asks for a piece of a log which is not kept any
	// more: entries that retention took, a side file that a newer one replaced.
	ErrLetGo = raftlog.Refused(errors.New("topic: it is not kept any more"))
	// ErrNoReplica is topic.ErrNoReplica.
	ErrNoReplica = raftlog.Retry(errors.New("topic: this node has no open replica of the partition"))
)

// WithoutOutcome wraps err so that it matches no outcome and can be given another.
func WithoutOutcome(err error) error { return withoutOutcome{err} }

type withoutOutcome struct{ err error }

func (e withoutOutcome) Error() string { return e.err.Error() }

// Is matches what the error matches, but outcomes.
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
			reason = fmt.Sprintf("the leader of the metadata group is %v", notLeader.Node)
		}
		text = strings.ReplaceAll(text, notLeader.Error(), reason)
	}
	text = strings.ReplaceAll(text, "\n", "; ") // joined errors
	return strings.TrimPrefix(text, "topic: ")
}
