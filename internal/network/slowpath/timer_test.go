package slowpath

import (
	"net/http/httptrace"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// net.Dialer divides the time until the deadline among the addresses of a name. With a later deadline, a dead first
// address would hide the second.
func TestTheDeadlineIsThatOfTheCurrentStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		timer := NewTimer(t.Context(), Limits{Step: 3 * time.Second, Lookup: MaxStep})
		defer timer.Stop()
		trace := httptrace.ContextClientTrace(timer)
		left := func() time.Duration {
			deadline, _ := timer.Deadline()
			return time.Until(deadline)
		}

		trace.DNSStart(httptrace.DNSStartInfo{})
		time.Sleep(15 * time.Second)
		trace.DNSDone(httptrace.DNSDoneInfo{})
		require.Equal(t, 3*time.Second, left(), "a slow lookup says nothing about the path")

		time.Sleep(2 * time.Second)
		trace.ConnectDone("tcp", "", nil)
		require.Equal(t, 7*time.Second, left())

		began := time.Now()
		<-timer.Expired()
		require.Equal(t, 7*time.Second, time.Since(began))
	})
}
