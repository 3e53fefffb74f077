package api

// GroupLags lists the consumer groups.
type GroupLags struct {
	Groups  []GroupLag `json:"groups"`
	Partial bool       `json:"partial,omitempty"` // groups may be missing
}

// A GroupLag holds a group's lag, as the leaders of its partitions report it.
type GroupLag struct {
	Name    string   `json:"name"`
	Topics  []string `json:"topics"`
	Members int      `json:"members"`
	Lag     int64    `json:"lag"`
	Partial bool     `json:"partial,omitempty"` // some partitions are not counted
}
