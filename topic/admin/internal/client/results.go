package client

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"strconv"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// DecodeResults reads what encodeResults wrote, for n records. Any other input
// acknowledges no record, and gives an error whose outcome is unknown.
func DecodeResults(r io.Reader, n int) ([]api.Result, error) {
	broken := func(format string, args ...any) error {
		return &RemoteError{stele.OutcomeUnknown, "the answer: " + fmt.Sprintf(format, args...), true, ""}
	}

	var results []api.Result
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		word, rest, _ := bytes.Cut(lines.Bytes(), []byte(" "))
		number, rest, _ := bytes.Cut(rest, []byte(" "))
		count, err := strconv.Atoi(string(number))
		if err != nil || count < 0 || count > n {
			return nil, broken("line %q", lines.Text())
		}

		switch string(word) {
		case "end":
			if count != n || len(results) != n {
				return nil, broken("it is about %d records of %d", len(results), n)
			}
			return results, nil
		case "ok":
			var at stele.Position
			if _, err := fmt.Sscanf(string(rest), "%d %d", &at.Partition, &at.Offset); err != nil {
				return nil, broken("line %q", lines.Text())
			}
			for range count {
				results = append(results, api.Result{At: at})
				if at.Offset != stele.NoOffset {
					at.Offset++
				}
			}
		default:
			err := &RemoteError{ParseOutcome(string(word)), string(rest), true, ""}
			for range count {
				results = append(results, api.Result{Err: err})
			}
		}

		if len(results) > n {
			return nil, broken("it is about more than %d records", n)
		}
	}
	return nil, broken("it ends early: %v", lines.Err())
}
