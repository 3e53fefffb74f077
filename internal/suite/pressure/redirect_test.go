//go:build integration

package pressure

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/pipenet"
)

// These tests change the leader during an upload that fills a deep queue, and so keeps the client's probes from the other members.

const (
	uploadBytes = 2 * large
	uploadTime  = 13 * time.Second // at 256 kbit/s
)

// redirectUpload gives the client a queue, and changes the leader during its next upload. It returns the new leader.
func (c *cluster) redirectUpload(queue time.Duration) (p *stele.Producer, heir string) {
	transfer := func(to string) {
		assert.NoError(c, c.Node(0).TransferLeadership(c.Ctx, stele.TopicPartition{Topic: orders}, to))
	}

	// The heir is the preferred leader, because any other would hand over again.
	heir = c.findLeader()
	transfer(fmt.Sprint("node-", (c.Leader(orders, 0)+1)%c.Len()))
	p = c.warmProducer()
	time.AfterFunc(time.Second, func() { transfer(heir) })

	link := thin(256)
	link.Queue = queue
	c.network.SetLink(client, link)
	return p, heir
}

// upload writes one large record, and returns how long that took and how many copies of it were sent.
func (c *cluster) upload(p *stele.Producer) (took time.Duration, copies int64) {
	before, _ := c.network.Traffic(client)
	began := time.Now()
	c.OK(p.Produce(c.Within(2*time.Minute), orders, stele.Record{Value: noise(uploadBytes)}))

	took = time.Since(began)
	after, _ := c.network.Traffic(client)
	c.Logf("the write took %v and sent %d KiB", took, (after-before)>>10)
	return took, (after - before) / uploadBytes
}

func TestARedirectedUploadGoesToTheLeaderNext(t *testing.T) {
	for _, seconds := range []time.Duration{0, 2, 3, 4, 5, 8} {
		queue := seconds * time.Second
		t.Run(fmt.Sprint("queue of ", queue), func(t *testing.T) {
			onCluster(t, client, func(c *cluster) {
				p, _ := c.redirectUpload(queue)
				took, copies := c.upload(p)
				require.EqualValues(c, 2, copies)
				require.Less(c, took, 2*uploadTime+5*time.Second)
			})
		})
	}
}

func TestARedirectedUploadLeavesALeaderThatStaysSilent(t *testing.T) {
	onCluster(t, client, func(c *cluster) {
		p, heir := c.redirectUpload(4 * time.Second)

		// The old leader still names its heir, because the next election takes longer than the rest of the upload.
		time.AfterFunc(uploadTime-300*time.Millisecond, func() { c.network.SetLink(heir, pipenet.Link{BlackHole: true}) })

		// The next upload may go to the follower, which names the leader.
		took, copies := c.upload(p)
		require.LessOrEqual(c, copies, int64(3))
		require.Less(c, took, 3*uploadTime+10*time.Second)
	})
}
