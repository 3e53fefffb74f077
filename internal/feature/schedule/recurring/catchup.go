package recurring

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// MaxMissed is how many missed occurrences of a job are delivered, counted back from the latest. It covers months
// of a nightly job and days of an hourly one, and is a short burst for one that is due every second.
const MaxMissed = 100

// catchUpHeader is on the record of a job's item if the scheduler should deliver its missed occurrences. The
// proposer of an occurrence and the job's workers read it, and releases up to 0.13.0 ignore it. Its value is text:
//
//	INCARNATION SINCE
//
// INCARNATION is that of the scheduler's topic, and SINCE is in Unix ms. A restored scheduler has a new
// incarnation, so the header is void there until the job is declared again, with a SINCE after the restore.
// A declaration of another rule also sets SINCE to its own time.
const catchUpHeader = "stele-catch-up"

// CatchUp returns the record of an item whose missed occurrences a scheduler delivers, unless the first of them
// is before since.
func CatchUp(scheduler storage.Incarnation, since time.Time) record.Record {
	value := fmt.Appendf(nil, "%v %d", scheduler, since.UnixMilli())
	return record.Record{Headers: []record.Header{{Key: catchUpHeader, Value: value}}}
}

// CatchesUpSince reverses CatchUp. It reports false for any other record, and for that of another scheduler.
func CatchesUpSince(scheduler storage.Incarnation, r record.Record) (since time.Time, ok bool) {
	if len(r.Headers) != 1 || r.Headers[0].Key != catchUpHeader {
		return time.Time{}, false
	}

	digits, own := strings.CutPrefix(string(r.Headers[0].Value), scheduler.String()+" ")
	ms, err := strconv.ParseInt(digits, 10, 64)
	return time.UnixMilli(ms), own && err == nil
}
