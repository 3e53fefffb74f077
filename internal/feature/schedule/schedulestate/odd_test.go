package schedulestate

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func TestOddRulesAreAcceptedAndNamed(t *testing.T) {
	for rule, want := range map[string]string{
		"*/120 * * * *":                        "count of minutes",
		"5-59/90 * * * *":                      "count of minutes",
		"*/45 * * * *":                         "count of minutes",
		"CRON_TZ=Europe/Berlin 0 0,*/36 * * *": "count of hours",
		"0 0 */14 * *":                         "count of days",
		"* 2 * * *":                            "every minute",
		"* */2 * * *":                          "every minute",
		"0 0 31 * *":                           "without a day 31",
		"0 9 1-7 * MON":                        "also on those weekdays",

		"@every 2h": "", "CRON_TZ=Europe/Berlin @daily": "", "* * * * *": "", "*/60 * * * *": "", "*/7 */5 */2 */3 *": "", "0 */24 * * */2": "",
		"0,45 * * * *": "", "0-59 2 * * *": "", "* 9-17 * * *": "", "0 0 31 1-12 *": "", "0 0 L * *": "", "0 0 28-31 * *": "", "0 9 1-7 * *": "",
	} {
		_, err := FirstOccurrence("Repeat", rule, time.Unix(1<<30, 0))
		require.NoError(t, err)
		require.Equal(t, want == "", oddity(rule) == "", "%s: %s", rule, oddity(rule))
		require.Contains(t, oddity(rule), want)
	}
}

func TestTheReviewFindsOneItemAmongManyAndStaysWithIt(t *testing.T) {
	s, items := open(t), make([]Item, fireRecords)
	for i := range items {
		items[i] = Item{ID: fmt.Sprint(i), Topic: Topic{storage.Incarnation{1}, 1}, At: 1000, Repeat: "@daily"}
	}
	apply(t, s, 0, Put(items, 0, false))
	apply(t, s, 1, declaration("far", "0 0 31 * *", 0, 2000))
	var r reviewer
	pass := func() error {
		found, err := view(s.(*store).DB, func(t *tables) findings { return r.pass(t, time.UnixMilli(0)) })
		require.NoError(t, err)
		return found.odd
	}
	require.NoError(t, pass(), "a pass reads one page")
	for range 3 {
		require.ErrorContains(t, pass(), `item "far" has the rule "0 0 31 * *": it skips`)
	}
	apply(t, s, 2, Cancel("far"))
	require.NoError(t, pass())
}
