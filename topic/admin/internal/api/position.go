package api

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/text/units"
)

// ParseFrom reads start, end, an offset, an RFC 3339 time, or a time such as "1h ago".
func ParseFrom(s string) (stele.Start, error) {
	switch s {
	case "", "start":
		return stele.FromStart(), nil
	case "end":
		return stele.FromEnd(), nil
	}

	if t, err := time.Parse(time.RFC3339, s); err == nil {
		return stele.FromTime(t), nil
	}
	if age, ok := strings.CutSuffix(s, "ago"); ok {
		if d, err := units.ParseDuration(age); err == nil && d >= 0 {
			return stele.FromTime(time.Now().Add(-d)), nil
		}
	}

	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil || n < 0 {
		return stele.Start{}, fmt.Errorf("from %q: want start, end or an offset from 0, or an RFC 3339 time, or a time such as '1h ago'", s)
	}
	return stele.FromOffset(stele.Offset(n)), nil
}

// An Origin is where reading begins.
type Origin struct {
	Start  stele.Start
	Offset stele.Offset // that of Start, if it is one
	Last   stele.Offset // if not 0, it begins so many offsets before the end instead
}

// ParseOrigin reads what ParseFrom does, and -N for the last N.
func ParseOrigin(s string) (Origin, error) {
	n, err := strconv.ParseInt(s, 10, 64)
	switch {
	case err != nil:
		n = 0
	case -n > 0:
		return Origin{Last: stele.Offset(-n)}, nil
	}
	start, err := ParseFrom(s)
	if err != nil {
		return Origin{}, fmt.Errorf("%w, or -N for the last N", err)
	}
	return Origin{Start: start, Offset: stele.Offset(n)}, nil
}

// UnixTimeNote explains an offset that looks like a Unix time of this century, in seconds or their
// thousandths, millionths or billionths. For another offset it returns "".
func UnixTimeNote(offset stele.Offset) string {
	for seconds := int64(offset); seconds >= 1e9; seconds /= 1000 {
		if seconds < 4.1e9 {
			return fmt.Sprintf("%d was taken for an offset; if it is a Unix time, write %s",
				offset, time.Unix(seconds, 0).UTC().Format(time.RFC3339))
		}
	}
	return ""
}
