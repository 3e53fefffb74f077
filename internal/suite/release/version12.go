package release

import "time"

// What fixtures have since release 0.14.0, with cluster version 12. It was written before the stages
// of version6.go, so Version6Backup and the archive's points hold it.
const (
	// ShopStore has committed OrderKey together with Record(PlacedTopic, 0, 0) and three timers. A snapshot holds
	// those. The timer for Record(TimersTopic, 0, i) is due in an hour for 0, is due in a year with the ID
	// WaitingID for 1, and was unscheduled after the snapshot for 2.
	ShopStore   = "shop"
	OrderKey    = "order"
	TimersTopic = "timers"

	// PlacedTopic has the queue Queue. A Worker of ShopStore has handled its job, and has put MailedKey. The job then
	// failed with JobError, and is postponed for SnoozeFor.
	PlacedTopic = "placed"
	MailedKey   = "mailed"

	// BusyGroup has a dead-letter topic. Its consumer was handling the record of PlacedTopic when the cluster stopped.
	BusyGroup = "auditor"

	// ReviewsTopic is a child of PlacedTopic, whose delay was changed to ReviewDelay.
	ReviewsTopic = "reviews"
	ReviewDelay  = 20 * 24 * time.Hour

	// GrownTopic has Few records. It went from one replica to three in one step.
	GrownTopic = "grown"
)

// Version12File is an empty file beside the data directories of such fixtures.
const Version12File = "version12"
