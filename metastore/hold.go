package metastore

// HoldTopics is not meant for hosts: it is exported only for the packages of this module.
// While held returns an error, this node refuses with it to create topics other than the system's, also as the
// leader for other nodes. It still stages and publishes them. A nil held ends that.
func (s *Store) HoldTopics(held func() error) { s.held.Store(&held) }

func (s *Store) checkHold(c command) error {
	create, creates := c.(createTopic)
	held := s.held.Load()
	if !creates || held == nil || *held == nil || isSystemName(create.Name) {
		return nil
	}
	return (*held)()
}
