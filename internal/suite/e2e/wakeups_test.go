//go:build integration

package e2e

import (
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// wakeups returns how often a goroutine of the process has blocked and continued during f.
func wakeups(f func()) int64 {
	total := func() (n int64) {
		synctest.Wait()
		count, _ := runtime.BlockProfile(nil)
		all := make([]runtime.BlockProfileRecord, count+100)
		count, _ = runtime.BlockProfile(all)
		for _, r := range all[:count] {
			n += r.Count
		}
		return n
	}
	runtime.SetBlockProfileRate(1)
	defer runtime.SetBlockProfileRate(0)
	before := total()
	f()
	return total() - before
}

func TestCreatingATopicWakesNoOther(t *testing.T) {
	longtest.SkipSlow(t)
	feature.Run(t, 1, func(f *feature.Fixture) {
		node, used, probes := f.Node(0), 0, 0
		costWith := func(topics int) int64 {
			for ; used < topics; used++ {
				name := fmt.Sprint("t", used)
				f.Create(name, stele.TopicConfig{})
				f.Create(name+".child", stele.TopicConfig{})
				f.OK(node.CreateQueue(f.Ctx, name, "q", stele.QueueConfig{}))
				require.NoError(t, node.Attach(f.Ctx, name, name+".child", stele.AttachConfig{}))
				r, err := node.NewTopicReader(f.Ctx, stele.TopicReaderConfig{Topics: []string{name}})
				require.NoError(t, err)
				go func() {
					defer r.Close()
					for range r.Records(f.Ctx) {
					}
				}()
			}
			time.Sleep(10 * time.Second)
			return wakeups(func() {
				for range 20 {
					probes++
					f.Create(fmt.Sprint("probe", probes), stele.TopicConfig{})
				}
			})
		}
		few, many := costWith(10), costWith(100)
		t.Logf("%d wakeups among 10 topics, %d among 100", few, many)
		require.Less(t, many, few*3/2)
	})
}
