//go:build unix

package admin_test

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/browser"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
)

var screenshots = flag.String("screenshots", "", "`directory` in which TestBrowser saves its pages")

// TestBrowser operates a healthy, a large and a failing cluster in Chromium.
func TestBrowser(t *testing.T) {
	b := browser.Start(t)
	h := newHost(t, 4)
	h.populate()
	web := httptest.NewServer(h.mux)
	t.Cleanup(func() { web.CloseClientConnections(); web.Close() })
	home := func() { b.Open(strings.Replace(web.URL, "//", "//any:"+token+"@", 1) + "/ops/stele/") }
	look := func(name string, texts ...string) {
		t.Helper()
		for _, text := range texts {
			require.Contains(t, b.Text(), text, name)
		}
		require.Equal(t, "0 grid", b.Eval(`document.querySelectorAll('script, img').length + ' ' + getComputedStyle(document.querySelector('main')).display`), name)
		for _, width := range []int{375, 1280} {
			b.Resize(width)
			assert.Equal(t, "true", b.Eval(`[document.documentElement, ...document.querySelectorAll('section')].every(e => e.scrollWidth <= e.clientWidth)`), "%s fits %d pixels", name, width)
			if *screenshots != "" {
				b.Screenshot(filepath.Join(*screenshots, fmt.Sprintf("%s-%d.png", name, width)))
			}
		}
	}
	confirm := func(name string) {
		t.Helper()
		b.Fill("confirm", name)
		b.Click("Confirm")
	}

	home()
	look("healthy", "orders", "sender", "totals", "reminders")
	b.Click("orders")
	look("topic", markup, "cut short", `\x1b[2J`)
	b.Click("Change settings")
	require.Equal(t, "7d", b.Eval(`document.querySelector('[name=keep-age]').value`))
	look("settings")
	b.Click("Back")
	b.Fill("newest", "true")
	b.Click("Show")
	look("newest", "\n  \"email\": ")
	b.Fill("key", "order-17")
	b.Click("Show")
	require.Equal(t, "1", b.Eval(`document.querySelectorAll('article').length`))
	require.Contains(t, b.Text(), "u17@example.com")

	home()
	b.Click("archiver")
	b.Click("Dead letters")
	look("dead-letters", "550 "+markup)
	b.Click("Redrive")
	confirm("sender")
	look("form", "The name does not match")
	confirm("archiver")
	look("result", "redrove 1 dead letter to archiver")
	b.Click("Back")
	b.Click("Discard")
	look("discard", "dead letters discarded: 1")
	confirm("archiver")
	b.Click("Back")
	b.Fill("error", "451")
	b.Click("Show")
	require.Equal(t, "0", b.Eval(`document.querySelectorAll('article').length`))
	b.Fill("error", "550")
	b.Click("Show")
	look("filtered-letters", "9, 7 waiting")
	b.Click("Redrive those that match")
	confirm("archiver")
	require.Contains(t, b.Text(), "redrove 7 dead letters")
	home()
	b.Click("sender")
	for tab, text := range map[string]string{"Waiting": "u3@", "Leased": "u2@", "Delayed": "u1@"} {
		b.Click(tab)
		look(tab, text)
	}

	h.populateTenants(stele.QueueConfig{OrderByKey: true, TenantConcurrency: 4, Rate: 0.5})
	home()
	b.Click("mailer")
	look("tenants", "acme", "<script>", "0.5 a second")
	b.Click("Explain")
	look("explained", "Job 0/0 waits because no worker is free")
	b.Click("Cancel its jobs")
	look("cancel-tenant", "unfinished jobs dropped: 3")
	confirm("mailer")
	require.Contains(t, b.Text(), `canceled 3 jobs of the tenant "acme"`)

	home()
	b.Click("totals")
	look("group", "Lag\n30")
	b.Click("Reset offsets")
	b.Fill("topic", "orders")
	b.Fill("to", "end")
	b.Click("Show the effect")
	look("effect", "records skipped: 30", "undo: stele group seek -group totals -topic orders -to 0=1,1=1,2=1")
	confirm("totals")
	b.Click("Back")
	require.Contains(t, b.Text(), "Lag\n0")

	h.stick("billing", "invoices")
	h.Node(0).Internals().Problems.Track(&problem.Kind{ // as record_failing, without its minute of patience
		Code: problem.RecordFailing.Code, Critical: true, Title: problem.RecordFailing.Title, Advice: problem.RecordFailing.Advice,
	}).Fail(problem.Subject{Group: "billing", Topic: "invoices", HasRecord: true, Offset: 1}, errors.New("json: cannot unmarshal string into Go struct field Invoice.cents of type int"))
	h.OK(archive.Start(h.Ctx, h.Node(0), archive.Dir(t.TempDir()), archive.Config{}))
	h.Until("the archive has begun", func() bool { return get[api.Archive](h, "GET /archive").Enabled })
	home()
	b.Click("Archive now")
	b.Click("Confirm")
	b.Click("Back")
	look("problems", "Archived up to")
	b.Click("Group billing is stuck at offset 1 of partition 0 of invoices")
	look("stuck", `"cents": "many"`, "cannot unmarshal")
	b.Click("Skip this record")
	look("skip", "records skipped: 1")
	confirm("billing")
	b.Reload()
	look("skipped", "skipped offset 1 of invoices/0")
	require.Equal(t, 2, h.audit.FilterField(zap.String("operation", "skipRecord")).Len(), "it started and ended once")

	home()
	b.Click("config")
	look("store", markup)
	home()
	b.Click("Download a backup")
	file, err := os.ReadFile(b.Download("Download"))
	require.NoError(t, err)
	summary, err := backup.Verify(bytes.NewReader(file))
	require.NoError(t, err)
	require.Contains(t, summary.Topics, "orders")

	b.Open(web.URL + "/ops/stele/console/do?op=decommission&member=" + h.Node(3).Name())
	look("decommission", "move its partitions")
	confirm(h.Node(3).Name())
	require.Contains(t, b.Text(), "partitions still to move")
	require.Eventually(t, func() bool { return len(h.Node(0).Members()) == 3 }, 3*time.Minute, 100*time.Millisecond)

	h.Create("clicks", stele.TopicConfig{Partitions: 200})
	for i := range 60 {
		h.Create(fmt.Sprintf("tenant-%02d.%s", i, strings.Repeat("long-name", i%7*i%13)), stele.TopicConfig{})
	}
	home()
	look("large", "1–25 of 65")
	b.Click("Next")
	require.Contains(t, b.Text(), "26–50 of 65")
	b.Open(web.URL + "/ops/stele/console/?q=CLICK")
	b.Click("clicks")
	look("large-topic", "1–25 of 200")

	h.Kill(1)
	h.Kill(2)
	require.Eventually(t, func() bool { return h.Node(0).Status().MetadataLeader == 0 }, time.Minute, 100*time.Millisecond)
	home()
	look("failing", "The metadata has no leader", "Node "+h.Node(1).Name()+" does not respond", "Groups whose coordinator", "orders")
	b.Click("orders")
	look("failing-topic", "are a majority of the nodes up?")
}
