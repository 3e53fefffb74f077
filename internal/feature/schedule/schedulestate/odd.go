package schedulestate

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// cronFields holds the unit of each field of a cron expression, and how many values it has.
var cronFields = [...]struct {
	unit string
	size int
}{{"minute", 60}, {"hour", 24}, {"day", 31}, {"month", 12}, {"weekday", 7}}

// oddity returns how a valid rule differs from what its author is likely to have meant, and what to write
// instead. It returns "" for other rules. Each odd rule has a spelling that is not odd, for authors who mean it.
func oddity(text string) string {
	fields := strings.Fields(text)
	if len(fields) < len(cronFields) {
		return ""
	}

	fields = fields[len(fields)-len(cronFields):] // after the time zone
	for i, field := range fields {
		for term := range strings.SplitSeq(field, ",") {
			if oddStep(term, cronFields[i].size) {
				return fmt.Sprintf(`%q is no even interval, since the count of %ss starts again after %d; `+
					`use "@every" with the interval, or list the values`,
					term, cronFields[i].unit, cronFields[i].size)
			}
		}
	}

	minute := fields[0]
	hour := fields[1]
	day := fields[2]
	month := fields[3]
	weekday := fields[4]

	_, notOneHour := strconv.Atoi(hour)
	switch {
	case minute == "*" && (notOneHour == nil || (strings.HasPrefix(hour, "*/") && hour != "*/1")):
		return `it is due in every minute of those hours; give the minute as "0" for once, or as "0-59" for each`
	case month == "*" && weekday == "*" && slices.Contains([]string{"29", "30", "31"}, day):
		return fmt.Sprintf(`it skips the months without a day %s; use "L" for the last day, or give the months as "1-12"`, day)
	case weekday != "*" && weekday != "?" && slices.Contains([]string{"1-7", "8-14", "15-21", "22-28"}, day):
		return `it is due on those days of the month and also on those weekdays; ` +
			`give only the weekday and check the day in the handler, or list the days with commas`
	}
	return ""
}

// oddStep reports whether a term such as */45 matches at least a quarter more often than its step suggests, in a
// field with a number of values. So */7 passes, which is common and nearly even.
func oddStep(term string, size int) bool {
	values, digits, _ := strings.Cut(term, "/")
	step, err := strconv.Atoi(digits)
	if err != nil || step <= 0 {
		return false
	}
	if step > size {
		return true
	}
	matches := (size + step - 1) / step
	return (values == "*" || values == "0") && 4*matches*step >= 5*size
}
