package backup

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/raftlog"
)

// From cluster version 6, two cluster settings coordinate RestoreOnce. Both are text:
//
//	_stele.restore        state " " attempt     running, failed or done; 16 random hexadecimal digits
//	_stele.restore.beat   attempt " " count     rewritten by the running attempt every beatEvery
//
// The first changes only by compare-and-swap, and becomes done in the command that publishes the
// topics. So an attempt that was taken over publishes nothing. The second is only compared with its
// earlier value.
//
// Attempt 0 restores nothing. As failed, it marks a new cluster that has yet to learn whether there is
// anything to restore. As done, which replaces only that, it says that the cluster has started empty.
const (
	claimKey = "_stele.restore"
	beatKey  = "_stele.restore.beat"

	claimRunning = "running"
	claimFailed  = "failed"
	claimDone    = "done"
)

// A claim is the last attempt of RestoreOnce. The zero claim stands for none.
type claim struct {
	state   string
	attempt uint64
}

var (
	undecided    = claim{state: claimFailed}
	startedEmpty = claim{state: claimDone}
)

func (c claim) String() string {
	if c == (claim{}) {
		return ""
	}
	return fmt.Sprintf("%s %016x", c.state, c.attempt)
}

func parseClaim(text string) (claim, error) {
	state, digits, _ := strings.Cut(text, " ")
	attempt, _ := strconv.ParseUint(digits, 16, 64) // the comparison below finds an error
	c := claim{state, attempt}
	if c.String() != text || (text != "" && !slices.Contains([]string{claimRunning, claimFailed, claimDone}, state)) {
		return claim{}, raftlog.Refused(fmt.Errorf("backup: the state of the restore is %.80q: %w", text, errors.ErrUnsupported))
	}
	return c, nil
}

func formatBeat(attempt uint64, count int) string { return fmt.Sprintf("%016x %d", attempt, count) }
