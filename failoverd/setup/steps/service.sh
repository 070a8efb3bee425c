is_done() { false; }

act() {
	systemctl daemon-reload
	systemctl enable --quiet failoverd
	sync_unit_links
	systemctl restart failoverd
	systemctl reset-failed failoverd # so that NRestarts counts only the failures since this start
}

take_back() { systemctl disable --quiet --now failoverd && sync_unit_links; }
