package admin_test

import (
	"html"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/topic/schedule"
)

func TestConsolePausesAndCancels(t *testing.T) {
	withHost(t, func(h *host) {
		h.populate()
		scheduler, err := schedule.Open(h.Ctx, h.Node(0), "cron", schedule.Config{})
		require.NoError(h, err)
		require.NoError(h, scheduler.Add(h.Ctx, schedule.Item{ID: markup, Topic: "orders", Repeat: "@daily"}))
		// click submits the form of a page's button, and returns the page as it was and as it is then.
		click := func(path, op, confirm string) (before, after string) {
			_, before = h.do("GET /console/"+path, "Cookie: user=change")
			button := regexp.MustCompile(`"do\?([^"]*` + op + `[^"]*)"`).FindStringSubmatch(before)
			require.NotNil(h, button, op)
			form := html.UnescapeString(button[1]) + "&confirm=" + confirm
			status, page := h.do("POST /console/do "+form, "Cookie: user=change", "Origin: http://localhost", "Content-Type: application/x-www-form-urlencoded")
			require.Equal(h, 200, status, page)
			_, after = h.do("GET /console/"+path, "Cookie: user=change")
			return before, after
		}
		const queue = "queue?topic=emails&queue=sender&state=delayed"
		_, page := click(queue, "pauseQueue", "")
		require.Contains(h, page, ">paused<")
		_, page = click(queue, "resumeQueue", "")
		require.NotContains(h, page, ">paused<")
		_, page = click(queue, "cancelJob", "sender")
		require.Contains(h, page, "<dt>Canceled</dt><dd>1<")
		before, page := click("store?kind=schedule&store=cron", "cancelScheduled", "cron")
		require.Contains(h, before, "@daily")
		require.NotContains(h, page, "@daily")
	})
}
